"""Configuration entries that change a user's value or list, for testing how edits are undone."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from peer.extensions.engines.connect.config_documents import Json
from peer.extensions.engines.connect.config_files import Placeholders, RulesEntry, edit_object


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


def make_list_entry(file: str, path: tuple[str, ...], elements: Sequence[str]) -> RulesEntry:
    """Return the entry that appends strings to the list at a key path, unless it has them."""
    return RulesEntry(file, path[:-1], lambda *_: {path[-1]: list(elements)})
