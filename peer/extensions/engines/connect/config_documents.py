"""Parse, update and revert the text of a configuration file. Nothing here performs I/O.

A file's extension selects its format: JSON (with comments and trailing commas), TOML, or plain text
such as Markdown. Empty text is an empty document.

`revert_change` undoes an earlier edit in a file that may have changed since. It is a three-way
merge: a value returns to its earlier state only if it is still as the edit left it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from peer.extensions.engines.json_editor import (
    Dialect,
    list_comments,
    parse_json,
    update_json,
)
from peer.extensions.engines.json_fields import read_object
from soma_protocol.errors import SomaError

Json = dict[str, Any]
KeyPath = tuple[str, ...]

_MISSING: Any = object()  # The value of an absent key. None is JSON's null.


class ConfigFileError(SomaError):
    """An agent program's configuration file cannot be edited, and was left unchanged."""


def invalid_file_error(file: str, problem: str) -> ConfigFileError:
    """Return the error for a file that cannot be edited."""
    return ConfigFileError(f"{file} was not changed: {problem}", "correct the file and try again")


def is_structured(file: str) -> bool:
    """Return whether a file name is that of a JSON or TOML document."""
    return file.endswith((".json", ".jsonc", ".toml"))


def parse_config(text: str, file: str, dialect: Dialect = "jsonc") -> Json:
    """Return the values of a JSON or TOML document.

    Args:
        text: The document.
        file: The file name, which selects the format.
        dialect: The extensions to accept in JSON.

    Raises:
        ConfigFileError: The document is not valid.
    """
    with _report_errors(file):
        if not file.endswith(".toml"):
            return parse_json(text, dialect)
        from peer.kernel.base.config.toml_editor import parse_toml

        return parse_toml(text)


def update_config(text: str, file: str, values: Json) -> str:
    """Return a JSON or TOML document that holds `values`, with the layout and comments of `text`.

    Raises:
        ConfigFileError: The document is not valid, or its layout does not permit the change.
    """
    with _report_errors(file):
        if not file.endswith(".toml"):
            return update_json(text, values)
        from peer.kernel.base.config.toml_editor import update_toml

        return update_toml(text, values)


@contextmanager
def _report_errors(file: str) -> Iterator[None]:
    try:
        yield
    except ValueError as error:  # Both `JsonError` and `TomlError` are of this type.
        raise invalid_file_error(file, str(error)) from error


def has_same_content(text: str, reference: str, file: str) -> bool:
    """Return whether two documents have the same values and comments, whatever their layout."""
    if file.endswith((".json", ".jsonc")):
        has_same_values = is_same_value(parse_config(text, file), parse_config(reference, file))
        return has_same_values and list_comments(text) == list_comments(reference)
    return text.removeprefix("\ufeff").split() == reference.removeprefix("\ufeff").split()


def is_same_value(first: Any, second: Any) -> bool:
    """Compare two values. Unlike with `==`, `true` differs from `1` and NaN equals itself."""
    if isinstance(first, dict) and isinstance(second, dict):
        return first.keys() == second.keys() and all(
            is_same_value(value, second[key]) for key, value in first.items()
        )
    if isinstance(first, list) and isinstance(second, list):
        return len(first) == len(second) and all(map(is_same_value, first, second))
    return repr(first) == repr(second)


def copy_keys(text: str, source: str, file: str, keys: Sequence[KeyPath]) -> str:
    """Return a document in which some keys are as in another version of it.

    A key that `source` lacks is removed, and so are its emptied parents if `source` lacks them.

    Args:
        text: The document to change.
        source: The version to copy from.
        file: The file name, which selects the format.
        keys: The paths of the keys.
    """
    values = parse_config(text, file)
    source_values = parse_config(source, file)
    for path in keys:
        _copy_key(values, source_values, path)
    return update_config(text, file, values)


def _copy_key(values: Json, source: Any, path: KeyPath) -> None:
    key = path[0]
    source_value = source.get(key, _MISSING) if isinstance(source, dict) else _MISSING
    if len(path) > 1:
        child = values.setdefault(key, {})
        if not isinstance(child, dict):
            return
        _copy_key(child, source_value, path[1:])
        if not child and source_value is _MISSING:
            del values[key]
    elif source_value is _MISSING:
        values.pop(key, None)
    else:
        values[key] = source_value


def delete_keys(text: str, file: str, keys: Sequence[KeyPath]) -> str:
    """Return a document without some keys. Their parents stay, even if they become empty."""
    values = parse_config(text, file)
    for path in keys:
        read_object(values, *path[:-1]).pop(path[-1], None)
    return update_config(text, file, values)


def revert_change(file: str, *, before: str, after: str, current: str, stripped: str) -> str:
    """Undo an edit while keeping the changes that others made later.

    Args:
        file: The file name, which selects the format.
        before: The text before the edit.
        after: The text after the edit.
        current: The text now.
        stripped: `current` without the entries that are recognisably ours. It identifies an entry
            that the user has modified, which must be removed as a whole.

    Raises:
        ConfigFileError: The current text cannot be parsed or edited.
    """
    if current == after:
        return before
    if not is_structured(file):
        return stripped if stripped != current else _revert_passage(before, after, current)
    versions = [parse_config(text, file) for text in (before, after, current, stripped)]
    return update_config(current, file, _revert_value(*versions))


def _revert_passage(before: str, after: str, current: str) -> str:
    """Undo an edit of plain text if the edited lines occur exactly once in the current text."""
    old_lines = before.splitlines(keepends=True)
    new_lines = after.splitlines(keepends=True)
    for end in (0, -1):
        while old_lines and new_lines and old_lines[end] == new_lines[end]:
            del old_lines[end]
            del new_lines[end]
    old = "".join(old_lines)
    new = "".join(new_lines)
    if not new:  # The edit deleted lines, and their former position may no longer exist.
        offset = count_common_prefix(before, current)
        offset = current.rfind("\n", 0, offset) + 1
        return current if old in current else current[:offset] + old + current[offset:]
    return current.replace(new, old) if current.count(new) == 1 else current


def count_common_prefix(first: Sequence[object], second: Sequence[object]) -> int:
    """Return the number of leading elements that two sequences share."""
    pairs = enumerate(zip(first, second, strict=False))
    return next((index for index, (a, b) in pairs if a != b), min(len(first), len(second)))


def _revert_value(before: Any, after: Any, current: Any, stripped: Any) -> Any:
    """Return the reverted value of one key, or `_MISSING`. See `revert_change`."""
    if is_same_value(before, after):
        return current
    if is_same_value(current, after):
        return before
    if before is _MISSING and stripped is _MISSING:
        return _MISSING
    container_type = type(current)
    if container_type not in (dict, list):
        return current
    if any(type(value) is not container_type for value in (before, after) if value is not _MISSING):
        return current
    versions: list[Any] = [
        value if type(value) is container_type else container_type()
        for value in (before, after, current, stripped)
    ]
    reverted = _revert_object(*versions) if container_type is dict else _revert_array(*versions)
    return _MISSING if before is _MISSING and not reverted else reverted


def _revert_object(before: Json, after: Json, current: Json, stripped: Json) -> Json:
    reverted = {
        key: _revert_value(
            *(version.get(key, _MISSING) for version in (before, after, current, stripped))
        )
        for key in current | before
    }
    return {key: value for key, value in reverted.items() if value is not _MISSING}


def _revert_array(
    before: list[Any], after: list[Any], current: list[Any], stripped: list[Any]
) -> list[Any]:
    reverted = subtract_elements(current, subtract_elements(after, before))
    # Of an element that we added and the user modified, `stripped` has only the user's part.
    modified = subtract_elements(subtract_elements(reverted, before), stripped)
    remainders = subtract_elements(stripped, current)
    for element in modified:
        index = _find_last_index(reverted, element)
        assert index is not None
        reverted[index : index + 1] = [remainders.pop(0)] if remainders else []
    for element in subtract_elements(before, after):
        if _find_last_index(reverted, element) is None:
            reverted.insert(before.index(element), element)
    return reverted


def subtract_elements(elements: list[Any], others: list[Any]) -> list[Any]:
    """Return a list without the last occurrence of each of the other elements."""
    remaining = list(elements)
    for other in others:
        index = _find_last_index(remaining, other)
        if index is not None:
            del remaining[index]
    return remaining


def _find_last_index(elements: list[Any], value: Any) -> int | None:
    indexes = reversed(range(len(elements)))
    return next((index for index in indexes if is_same_value(elements[index], value)), None)
