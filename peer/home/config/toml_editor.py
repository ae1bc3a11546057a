"""Edit TOML by key, preserving comments and layout.

The caller loads a document as plain dictionaries with `parse_toml`, changes them, and passes the
result to `update_toml`, which rewrites only the keys that differ. The new text is parsed again and
compared with the requested values, so an edit can never change another key.

tomlkit is slow to import. Import this module inside the function that needs it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from difflib import SequenceMatcher
from typing import Any

import tomlkit
from tomlkit.container import Container
from tomlkit.exceptions import TOMLKitError
from tomlkit.items import AoT, Array, Comment, InlineTable, Item, Table, Whitespace

KeyPath = tuple[str, ...]

_BYTE_ORDER_MARK = "\ufeff"
_REMOVED_HEADER = "\0"  # TOML forbids this character, so it cannot occur in a parsed document.


class TomlError(ValueError):
    """A document is not valid TOML, or cannot be edited without changing other keys."""


def parse_toml(text: str) -> dict[str, Any]:
    """Return the values of a TOML 1.0 or 1.1 document as plain Python objects.

    Raises:
        TomlError: The text is not valid TOML.
    """
    try:
        return tomlkit.parse(text.removeprefix(_BYTE_ORDER_MARK)).unwrap()
    except TOMLKitError as error:
        raise TomlError(f"the file is not valid TOML ({error})") from error


def update_toml(text: str, values: Mapping[str, Any]) -> str:
    """Return a document that holds exactly `values` and differs from `text` only where it must.

    New tables go at the end. The comments of removed keys and tables stay in the document.

    Raises:
        TomlError: The text is not valid TOML, or its layout does not permit the change.
    """
    differences = list(_find_differences(parse_toml(text), values, ()))
    if not differences:
        return text
    uses_crlf = "\r\n" in text and text.count("\r\n") == text.count("\n")
    body = text.removeprefix(_BYTE_ORDER_MARK)
    if uses_crlf:
        body = body.replace("\r\n", "\n")
    lacks_final_newline = bool(body) and not body.endswith("\n")
    if lacks_final_newline:
        body += "\n"
    try:
        body = _set_keys(body, {path: value for path, value in differences if value is not None})
        for path, value in differences:
            if value is None:
                body = _remove_key(body, path)
    except TOMLKitError as error:
        raise TomlError(f"the file's layout cannot be edited safely ({error})") from error
    if lacks_final_newline:
        body = body.removesuffix("\n")
    if uses_crlf:
        body = body.replace("\n", "\r\n")
    if any(_find_differences(parse_toml(body), values, ())):
        raise TomlError("the file's layout cannot be edited safely")
    return _BYTE_ORDER_MARK + body if text.startswith(_BYTE_ORDER_MARK) else body


def has_comments(text: str, table_name: str) -> bool:
    """Return whether a top-level table of a valid document contains a comment."""
    items = tomlkit.parse(text.removeprefix(_BYTE_ORDER_MARK)).body
    return any(
        "#" in _extract_comments(item)
        for key, item in items
        if key is not None and key.key == table_name
    )


def _find_differences(
    old: Mapping[str, Any], new: Mapping[str, Any], path: KeyPath
) -> Iterator[tuple[KeyPath, Any]]:
    """Yield the path and new value of each key that differs. None stands for a removed key."""
    for key, value in new.items():
        if isinstance(value, dict) and isinstance(old.get(key), dict):
            yield from _find_differences(old[key], value, (*path, key))
        elif old.get(key) != value and repr(old.get(key)) != repr(value):  # NaN equals nothing.
            yield (*path, key), value
    yield from (((*path, key), None) for key in old if key not in new)


def _set_keys(text: str, values: Mapping[KeyPath, Any]) -> str:
    document = tomlkit.parse(text)
    new_tables = []
    for path, value in values.items():
        table: Any = document
        is_inline = False
        for key in path[:-1]:
            table = table[key]
            is_inline = is_inline or isinstance(table, InlineTable)
        if isinstance(value, dict) and path[-1] not in table and not is_inline:
            # tomlkit would insert the table between the next table and the comment above it.
            nested = value
            for key in reversed(path):
                nested = {key: nested}
            new_tables.append(tomlkit.dumps(nested))
        else:
            _assign_value(table, path[-1], value)
    return "\n".join(part for part in (document.as_string(), *new_tables) if part)


def _assign_value(table: Any, key: str, value: Any) -> None:
    current = table.get(key)
    if not (isinstance(value, list) and isinstance(current, Array)):
        table[key] = value
        return
    # Changing single elements keeps the layout and the comments of the others.
    matcher = SequenceMatcher(
        a=list(map(repr, current.unwrap())), b=list(map(repr, value)), autojunk=False
    )
    for action, old_start, old_end, new_start, new_end in reversed(matcher.get_opcodes()):
        if action == "equal":
            continue
        for index in reversed(range(old_start, old_end)):
            del current[index]
        for index, element in enumerate(value[new_start:new_end], old_start):
            if index == len(current) and "\n" in current.as_string():
                # `insert` could put the element into the comment that ends the last line.
                indents = re.findall(r"\n([ \t]+)[^\s\]]", current.as_string())
                current.add_line(element, indent=indents[-1] if indents else "    ")
            else:
                current.insert(index, element)


def _remove_key(text: str, path: KeyPath) -> str:
    document = tomlkit.parse(text)
    _replace_with_comments(document, path)
    # Removed tables take the blank line above them along, or those below at the top of the file.
    header = _REMOVED_HEADER
    pattern = f"(?m)\\A{header}[\n{header}]*|(?:^\n)?{header}(?:\n*{header})*"
    return re.sub(pattern, "", document.as_string())


def _replace_with_comments(container: Container, path: KeyPath) -> None:
    """Replace each definition of a key with its comments. A table can be defined in pieces."""
    for index, (key, item) in enumerate(container.body):
        if key is None or key.key != path[0]:
            continue
        if len(path) == 1:
            container.body[index] = (None, Whitespace(_extract_comments(item)))
        elif isinstance(item, Table):
            _replace_with_comments(item.value, path[1:])
        elif isinstance(item, InlineTable):
            table: Any = item
            for name in path[1:-1]:
                table = table[name]
            del table[path[-1]]


def _extract_comments(item: Item) -> str:
    """Return the comments and blank lines of an item.

    tomlkit counts everything up to the next header as part of a table, including the comments
    that describe the next table.
    """
    if isinstance(item, Comment | Whitespace):
        return item.as_string()
    if isinstance(item, AoT):
        return "".join(_extract_comments(table) for table in item.body)
    comment = f"{item.trivia.comment}\n" if item.trivia.comment else ""
    if not isinstance(item, Table):
        return comment
    header = "" if item.is_super_table() else _REMOVED_HEADER
    return header + comment + "".join(_extract_comments(child) for _, child in item.value.body)
