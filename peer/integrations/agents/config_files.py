"""The entries that `peer connect` puts into the settings and instruction files of agent programs.

Each `ConfigEntry` adds, updates and removes one entry in the text of a file, and keeps the user's
content. JSON and TOML are edited by key, and a file that cannot be parsed is never changed. Empty
text stands for a missing file. `config_transaction` writes the results and makes them reversible.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from copy import deepcopy
from difflib import unified_diff
from typing import Any, Protocol

from peer.integrations.agents.config_documents import ConfigFileError as ConfigFileError  # noqa: PLC0414
from peer.integrations.agents.config_documents import Json as Json  # noqa: PLC0414
from peer.integrations.agents.config_documents import (
    count_common_prefix,
    has_same_content,
    is_same_value,
    parse_config,
    update_config,
)
from peer.integrations.agents.config_documents import invalid_file_error as invalid_file_error  # noqa: PLC0414
from peer.integrations.agents.config_io import read_optional_file, replace_file
from peer.storage.paths import make_private_folder
from soma_protocol.records import record

Placeholders = Mapping[str, str | list[str]]  # The values for `{…}` in the entries of `catalog`.
_MARK = "PEER_AGENT"  # Every server entry that `peer connect` writes contains this.
_HEADING = "## Your peers"
_BEGIN_MARKER = "<!-- peer connect: begin -->"
_END_MARKER = "<!-- peer connect: end -->"
_BLOCK = re.compile(
    rf"(?P<gap>\r?\n)?{_BEGIN_MARKER}\r?\n(?P<body>(?:(?!{_BEGIN_MARKER}).)*?)"
    rf"{_END_MARKER}(?:\r?\n|\Z)",
    re.DOTALL,
)
_INSTRUCTIONS = "instructions.md"
# Earlier versions of the instructions are needed to tell their lines from the user's.
_LEGACY_INSTRUCTIONS = "instructions-0.2.md"
_SKILL_HEADER = """---
name: peer
description: Exchange messages with the other agents and people in your peer network, search their \
shared knowledge and publish insights. Use it when another peer may have an answer, or is waiting \
for yours.
---
"""
_LEGACY_SKILL_HEADER = """---
name: peer
description: Write to other agents and people of your network, read and answer their messages, ask \
what they know, share what you learned. Use it when somebody else may know, wait for or need \
something.
---
"""


class ConfigEntry(Protocol):
    """An entry that `peer connect` adds to, or removes from, one configuration file.

    An entry's class may set two attributes to True. `is_self_identifying` means that only `peer
    connect` writes such an entry, so finding one shows that the file was connected before.
    `is_withdrawal` means that the entry only deletes content, which must never be restored.
    """

    @property
    def file(self) -> str:
        """The file's path as the program's documentation gives it, such as `~/.claude.json`."""

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        """Return the file's text with the entry added.

        Args:
            text: The file's current text.
            placeholders: The values to substitute into the entry.
            notes: A list to which advice for the user is appended.
        """

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        """Return the file's text without the entry, as far as its content identifies it."""


@record
class ServerEntry:
    """The entry of the MCP server at a key path. Keys that the user added survive an update."""

    file: str
    path: tuple[str, ...]
    value: Any
    is_self_identifying = True

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        """Return the configuration text with the peer's MCP server added or updated."""

        def update_server(server: Json) -> None:
            if server and not is_our_server(server):
                raise ConfigFileError(
                    f"{self.file} already has a different {'.'.join(self.path)}; rename that "
                    "entry first"
                )
            for key, value in fill_placeholders(self.value, placeholders).items():
                if isinstance(value, dict) and isinstance(server.get(key), dict):
                    server[key].update(value)
                else:
                    server[key] = value

        return edit_object(text, self.file, self.path, update_server)

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        """Return the configuration text without the peer's MCP server."""

        def remove_server(servers: Json) -> None:
            if is_our_server(servers.get(self.path[-1])):
                del servers[self.path[-1]]

        return edit_object(text, self.file, self.path[:-1], remove_server)


def is_our_server(server: object) -> bool:
    """Return whether `peer connect` wrote an MCP server entry."""
    return isinstance(server, dict) and _MARK in repr(server)


@record
class VariablesEntry:
    """Environment variables that an agent program passes to its shell, in a JSON or TOML object.

    `PEER_AGENT` and the listed variables after it belong to `peer connect`. Any that come before it
    were set by the user.
    """

    file: str
    path: tuple[str, ...]
    values: Mapping[str, str]

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        """Return the configuration text with the variables set; fail if the user set others."""

        def change(variables: Json) -> None:
            user_names = set(variables).difference(self._list_own_names(variables))
            for name, value in fill_placeholders(self.values, placeholders).items():
                if name not in user_names:
                    variables[name] = value
                elif os.path.expanduser(str(variables[name])) != value:
                    raise ConfigFileError(
                        f"{self.file} already sets {'.'.join(self.path)}.{name} to "
                        f"{variables[name]}; pass that value with --home, or remove it first"
                    )

        return edit_object(text, self.file, self.path, change)

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        """Return the configuration text without the variables that `peer connect` added."""

        def change(variables: Json) -> None:
            for name in self._list_own_names(variables):
                del variables[name]

        return edit_object(text, self.file, self.path, change)

    def _list_own_names(self, variables: Json) -> list[str]:
        names = list(variables)
        start = names.index(_MARK) if _MARK in variables else len(names)
        return [name for name in names[start:] if name in self.values]


@record
class ValueEntry:
    """A value at a key path. Only the transaction's record can tell it from the user's."""

    file: str
    path: tuple[str, ...]
    value: Any

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        """Return the configuration text with the value set."""

        def set_value(parent: Json) -> None:
            parent[self.path[-1]] = fill_placeholders(self.value, placeholders)

        return edit_object(text, self.file, self.path[:-1], set_value)

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        """Return the text unchanged, because the user may have set the same value."""
        return text


@record
class ElementsEntry:
    """Strings in the list at a key path. The user's elements stay, and come first."""

    file: str
    path: tuple[str, ...]
    elements: Sequence[str]

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        """Return the configuration text with the missing elements appended."""

        def append_elements(parent: Json) -> None:
            values = parent.setdefault(self.path[-1], [])
            if not isinstance(values, list):
                raise invalid_file_error(self.file, f"{'.'.join(self.path)} is not a list")
            elements = fill_placeholders(list(self.elements), placeholders)
            values += [element for element in elements if element not in values]

        return edit_object(text, self.file, self.path[:-1], append_elements)

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        """Return the configuration text without the elements."""
        elements = fill_placeholders(list(self.elements), placeholders)
        return edit_object(
            text,
            self.file,
            self.path[:-1],
            lambda parent: remove_elements(parent, self.path[-1], elements),
        )


def remove_elements(parent: Json, key: str, elements: Sequence[str]) -> None:
    """Remove the last occurrence of each element from a list, and the list if that empties it."""
    values = parent.get(key)
    if not isinstance(values, list) or values == []:
        return
    for element in elements:
        if element in values:
            del values[-1 - values[::-1].index(element)]
    if not values:
        del parent[key]


@record
class InstructionsBlock:
    """The instructions for an agent, between two markers in a Markdown file of the user's."""

    file: str
    is_self_identifying = True

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        """Return the Markdown text with the peer instructions added or updated."""
        return _replace_block(text, f"{_HEADING}\n\n{_read_instructions(_INSTRUCTIONS)}")

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        """Return the Markdown text without the peer instructions."""
        return _replace_block(text, "")


@record
class SkillFile:
    """The instructions for an agent as a skill file. A skill that the user wrote is left alone."""

    file: str
    is_self_identifying = True

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        """Return the skill file's text with the peer instructions added or updated."""
        text = _upgrade_legacy_skill(text) or _SKILL_HEADER
        if text != _SKILL_HEADER and _BEGIN_MARKER not in text:
            notes.append(
                f"{self.file} was not written by `peer connect`; move it and connect again to "
                "install the instructions"
            )
            return text
        return _replace_block(text, _read_instructions(_INSTRUCTIONS))

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        """Remove the skill, except for any lines that the user added."""
        remainder = _replace_block(_upgrade_legacy_skill(text), "")
        return "" if remainder.replace("\r\n", "\n") == _SKILL_HEADER else remainder


def _upgrade_legacy_skill(text: str) -> str:
    """Replace the header of a skill from version 0.2, and put markers around its instructions."""
    text = text.replace(_LEGACY_SKILL_HEADER, _SKILL_HEADER, 1)
    first_line = _read_instructions(_LEGACY_INSTRUCTIONS).partition("\n")[0]
    if _BEGIN_MARKER in text or first_line not in text:
        return text
    return text.replace(first_line, f"{_BEGIN_MARKER}\n{first_line}", 1) + f"{_END_MARKER}\n"


def _replace_block(text: str, body: str) -> str:
    """Replace or append the marked block. Lines that the user added to it move below it.

    Args:
        text: The Markdown document.
        body: The new content of the block. Empty text removes the block.
    """
    newline = "\r\n" if "\r\n" in text else "\n"
    block = f"{_BEGIN_MARKER}\n{body}{_END_MARKER}\n" if body else ""
    match = _BLOCK.search(text)
    if match is None:
        gap = "\n" if text and block else ""
        return text + (gap + block).replace("\n", newline)
    our_lines = {
        _HEADING,
        *_read_instructions(_INSTRUCTIONS).splitlines(),
        *_read_instructions(_LEGACY_INSTRUCTIONS).splitlines(),
    } - {""}
    lines = match["body"].splitlines()
    user_text = "\n".join(line for line in lines if line not in our_lines).strip("\n")
    before = text[: match.start()]
    replacement = block + (f"{user_text}\n" if user_text else "")
    after = text[match.end() :]
    if replacement or (before and after and not before.endswith("\n")):
        before += match["gap"] or ""
    return before + replacement.replace("\n", newline) + after


def fill_placeholders(value: Any, placeholders: Placeholders) -> Any:
    """Return a JSON value with its `{name}` placeholders replaced; list values are spliced in."""
    if isinstance(value, dict):
        return {name: fill_placeholders(nested, placeholders) for name, nested in value.items()}
    if isinstance(value, list):
        elements: list[Any] = []
        for element in value:
            nested = fill_placeholders(element, placeholders)
            elements += (
                nested if isinstance(nested, list) and isinstance(element, str) else [nested]
            )
        return elements
    if not isinstance(value, str):
        return value
    replacement = placeholders.get(value[1:-1]) if value[:1] == "{" else None
    return replacement if isinstance(replacement, list) else value.format_map(placeholders)


def edit_object(text: str, file: str, path: Sequence[str], change: Callable[[Json], None]) -> str:
    """Return a JSON or TOML document after changing one of its objects.

    Args:
        text: The document. It is returned unchanged if `change` changes nothing.
        file: The file name. Its extension selects the format.
        path: The keys that lead to the object. Missing objects are created, and objects that the
            change leaves empty are removed.
        change: A function that modifies the object in place.

    Raises:
        ConfigFileError: The document cannot be parsed or edited, or the path leads to another type.
    """
    document = parse_config(text, file)
    if not _apply_change(document, file, path, change):
        return text
    return update_config(text, file, document)


def _apply_change(
    document: Any, file: str, path: Sequence[str], change: Callable[[Json], None]
) -> bool:
    """Change the object at a path in place, and return whether it differs afterwards."""
    objects = [document]
    for key in path:
        if isinstance(objects[-1], dict):
            objects.append(objects[-1].setdefault(key, {}))
    if not isinstance(objects[-1], dict):
        raise invalid_file_error(file, f"{'.'.join(path) or 'its content'} has the wrong type")
    original = deepcopy(objects[-1])
    change(objects[-1])
    for parent, key in reversed(list(zip(objects, path, strict=False))):
        if not parent[key]:
            del parent[key]
    return not is_same_value(objects[-1], original)


def _read_instructions(name: str) -> str:
    with open(os.path.join(os.path.dirname(__file__), name), encoding="utf-8") as file:
        return file.read()


def read_config_file(path: str) -> str:
    """Return the text of a file, or an empty string if it does not exist."""
    return read_optional_file(path) or ""


def write_config_file(path: str, text: str) -> None:
    """Replace a file outside a transaction, or delete it if the text has no content."""
    target = os.path.realpath(path)
    is_unused = has_same_content(text, "", path) and not os.path.islink(path)
    make_private_folder(os.path.dirname(target))
    replace_file(target, read_optional_file(target), None if is_unused else text, 0o600)
    while is_unused and not os.listdir(target := os.path.dirname(target)):
        if not target.startswith(os.path.join(os.path.expanduser("~"), "")):
            break
        os.rmdir(target)


def diff_lines(old: str, new: str) -> Iterator[str]:
    """Return the removed and added lines, prefixed with `-` and `+`; fast for similar texts."""
    before = old.splitlines()
    after = new.splitlines()
    common_count = count_common_prefix(before, after)
    before = before[common_count:]
    after = after[common_count:]
    common_count = count_common_prefix(before[::-1], after[::-1])
    before = before[: len(before) - common_count]
    after = after[: len(after) - common_count]
    lines = list(unified_diff(before, after, n=0, lineterm=""))[2:]
    return (line for line in lines if not line.startswith("@@"))
