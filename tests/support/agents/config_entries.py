"""Configuration entries that change a user's value or list, for testing how edits are undone."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from peer.extensions.engines.connect.config_documents import Json
from peer.extensions.engines.connect.config_files import Placeholders, edit_object, remove_elements


@dataclass(frozen=True)
class ValueEntry:
    """A value at a key path. Only the transaction's record can tell it from the user's."""

    file: str
    path: tuple[str, ...]
    value: str

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        def set_value(parent: Json) -> None:
            parent[self.path[-1]] = self.value

        return edit_object(text, self.file, self.path[:-1], set_value)

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        return text


@dataclass(frozen=True)
class ElementsEntry:
    """Strings that are appended to the list at a key path, unless it has them already."""

    file: str
    path: tuple[str, ...]
    elements: Sequence[str]

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        def append_elements(parent: Json) -> None:
            values = parent.setdefault(self.path[-1], [])
            values += [element for element in self.elements if element not in values]

        return edit_object(text, self.file, self.path[:-1], append_elements)

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        def remove_own_elements(parent: Json) -> None:
            remove_elements(parent, self.path[-1], self.elements)

        return edit_object(text, self.file, self.path[:-1], remove_own_elements)
