"""Edit JSON by key, preserving comments, trailing commas and layout.

The caller loads a document as plain values with `parse_json`, changes them, and passes the result
to `update_json`, which rewrites only the members that differ. The new text is parsed again and
compared with the requested values, so an edit can never change another key.

The standard library does all the parsing. It reads a copy of the text in which comments and
trailing commas are replaced by spaces, so that every offset also applies to the original.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from difflib import SequenceMatcher
from typing import Any, Literal, NoReturn

from soma_protocol.records import record

# `comments` allows comments, and `jsonc` allows trailing commas as well.
Dialect = Literal["json", "comments", "jsonc"]

_BYTE_ORDER_MARK = "\ufeff"
_STRING = r'"[^"\\]*(?:\\.[^"\\]*)*"'
_COMMENT = re.compile(rf"{_STRING}|(//[^\r\n]*|/\*.*?\*/)", re.DOTALL)
_TRAILING_COMMA = re.compile(rf"{_STRING}|[\[{{]\s*,|(,)(?=\s*[\]}}])")
_SEPARATORS = re.compile(r"[\s,:]*")
_INDENT = re.compile(r"[ \t]*")
_FIRST_INDENT = re.compile(r'\n([ \t]+)"')
_WHITESPACE = " \t\r\n"
_DEFAULT_INDENT = "  "
_DECODER = json.JSONDecoder()


class JsonError(ValueError):
    """A document is not valid JSON, or cannot be edited without changing other keys."""


@record
class _Member:
    """The position of an object's member or an array's element.

    Attributes:
        key: The member's name or the element's index.
        start: The offset of the name, or of the element.
        value_start: The offset of the value.
        end: The offset after the value.
    """

    key: str | int
    start: int
    value_start: int
    end: int


@record
class _Operation:
    """A change of one member. `path` holds the names and indexes that lead to it."""

    action: Literal["insert", "replace", "remove"]
    path: tuple[str | int, ...]
    value: Any = None


def parse_json(text: str, dialect: Dialect = "jsonc") -> dict[str, Any]:
    """Return the values of a document whose top level is an object. A blank document has none.

    Raises:
        JsonError: The text is not valid in this dialect, or it does not hold an object.
    """
    plain = _convert_to_plain(text, dialect)
    try:
        values = json.loads(plain, parse_constant=_reject_constant) if plain.strip() else {}
    except (ValueError, RecursionError) as error:
        raise JsonError(f"the file is not valid JSON ({error})") from error
    if not isinstance(values, dict):
        raise JsonError("the file does not hold a JSON object")
    return values


def update_json(text: str, values: dict[str, Any]) -> str:
    """Return a document that holds exactly `values` and differs from `text` only where it must.

    New keys go at the end of their object. The comments of removed members stay in the document.

    Raises:
        JsonError: The text is not valid, or its layout does not permit the change.
    """
    operations = list(_find_operations(parse_json(text), values, ()))
    if operations and not _convert_to_plain(text).strip():
        newline = _detect_newline(text)
        needs_newline = text.removeprefix(_BYTE_ORDER_MARK) and not text.endswith("\n")
        text += (newline if needs_newline else "") + "{}" + newline
    for operation in operations:
        text = _Document(text).apply_operation(operation)
    if operations and _fingerprint_value(parse_json(text)) != _fingerprint_value(values):
        raise JsonError("the file's layout cannot be edited safely")
    return text


def list_comments(text: str) -> list[str]:
    """Return the comments in a document or in a part of one, with their delimiters."""
    return [match[1] for match in _COMMENT.finditer(text) if match[1]]


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not allowed")


def _convert_to_plain(text: str, dialect: Dialect = "jsonc") -> str:
    """Return a text of the same length without the extensions that a dialect allows."""
    if text.startswith(_BYTE_ORDER_MARK):
        text = " " + text[1:]
    if dialect != "json":
        text = _blank_matches(_COMMENT, text)
    if dialect == "jsonc":
        text = _blank_matches(_TRAILING_COMMA, text)
    return text


def _blank_matches(pattern: re.Pattern[str], text: str) -> str:
    """Replace the first group of every match with spaces, keeping line breaks."""
    return pattern.sub(
        lambda match: re.sub(r"[^\r\n]", " ", match[0]) if match[1] else match[0], text
    )


def _detect_newline(text: str) -> str:
    return "\r\n" if "\r\n" in text else "\n"


def _fingerprint_value(value: Any) -> str:
    """Return a string for comparing values. Unlike `==`, it tells `true` from `1`."""
    return json.dumps(value, sort_keys=True)


def _find_operations(old: Any, new: Any, path: tuple[str | int, ...]) -> Iterator[_Operation]:
    """Yield the operations that turn one value into another when they are applied in order."""
    if _fingerprint_value(old) == _fingerprint_value(new):
        return
    if isinstance(old, dict) and isinstance(new, dict):
        for key, value in new.items():
            if key in old:
                yield from _find_operations(old[key], value, (*path, key))
            else:
                yield _Operation("insert", (*path, key), value)
        yield from (_Operation("remove", (*path, key)) for key in old if key not in new)
    elif isinstance(old, list) and isinstance(new, list):
        yield from _find_array_operations(old, new, path)
    else:
        yield _Operation("replace", path, new)


def _find_array_operations(
    old: list[Any], new: list[Any], path: tuple[str | int, ...]
) -> Iterator[_Operation]:
    matcher = SequenceMatcher(
        a=[_fingerprint_value(element) for element in old],
        b=[_fingerprint_value(element) for element in new],
        autojunk=False,
    )
    # Earlier elements already match, so the indexes of the new array apply.
    for _, old_start, old_end, new_start, new_end in matcher.get_opcodes():
        paired_count = min(old_end - old_start, new_end - new_start)
        for offset in range(paired_count):
            index = new_start + offset
            yield from _find_operations(old[old_start + offset], new[index], (*path, index))
        for index in range(new_start + paired_count, new_end):
            yield _Operation("insert", (*path, index), new[index])
        for _ in range(old_start + paired_count, old_end):
            yield _Operation("remove", (*path, new_end))


class _Document:
    """The text of a valid document, with the methods that compute one edit of it."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._code = _convert_to_plain(text, "comments")
        self._plain = _blank_matches(_TRAILING_COMMA, self._code)
        self._newline = _detect_newline(text)

    def apply_operation(self, operation: _Operation) -> str:
        """Return the text after an operation."""
        opening = self._plain.index("{")
        for key in operation.path[:-1]:
            members, _ = self._scan_container(opening)
            # If a name is repeated, its last value counts.
            opening = [member for member in members if member.key == key][-1].value_start
        members, closing = self._scan_container(opening)
        key = operation.path[-1]
        matches = [member for member in members if member.key == key]
        if operation.action == "remove":
            text = self._remove_member(matches[-1], members, opening, closing)
            return _Document(text).apply_operation(operation) if len(matches) > 1 else text
        if operation.action == "replace":
            member = matches[-1]
            indent = self._get_indent(member.start) if self._starts_line(member.start) else None
            value = self._format_member(None, operation.value, indent)
            comments = self._keep_comments(member.value_start, member.end)
            return self._text[: member.value_start] + comments + value + self._text[member.end :]
        if matches:
            return self._insert_element(operation.value, matches[0])
        name = key if isinstance(key, str) else None
        if members:
            return self._append_member(name, operation.value, members[-1], closing)
        return self._fill_container(name, operation.value, opening, closing)

    def _scan_container(self, opening: int) -> tuple[list[_Member], int]:
        """Return the members of the object or array at an offset, and the offset of its bracket."""
        members: list[_Member] = []
        start = self._skip_separators(opening + 1)
        while self._plain[start] not in "]}":
            key: str | int = len(members)
            value_start = start
            if self._plain[opening] == "{":
                key, key_end = _DECODER.raw_decode(self._plain, start)
                value_start = self._skip_separators(key_end)
            _, end = _DECODER.raw_decode(self._plain, value_start)
            members.append(_Member(key, start, value_start, end))
            start = self._skip_separators(end)
        return members, start

    def _skip_separators(self, offset: int) -> int:
        match = _SEPARATORS.match(self._plain, offset)
        assert match is not None
        return match.end()

    def _get_indent(self, offset: int) -> str:
        """Return the indentation of the line that contains an offset."""
        match = _INDENT.match(self._text, self._text.rfind("\n", 0, offset) + 1)
        assert match is not None
        return match[0]

    def _starts_line(self, offset: int) -> bool:
        return not self._code[self._code.rfind("\n", 0, offset) + 1 : offset].strip()

    def _detect_indent_unit(self) -> str:
        match = _FIRST_INDENT.search(self._code)
        return (self._get_indent(match.end()) if match else "") or _DEFAULT_INDENT

    def _format_member(self, name: str | None, value: Any, indent: str | None) -> str:
        """Serialize a member for a line with this indentation, or on one line if it is None."""
        unit = None if indent is None else self._detect_indent_unit()
        text = json.dumps(value, indent=unit, ensure_ascii=False)
        if name is not None:
            text = f"{json.dumps(name, ensure_ascii=False)}: {text}"
        # Only an escape sequence can represent half of a surrogate pair.
        text = text.encode(errors="backslashreplace").decode()
        return text.replace("\n", self._newline + (indent or ""))

    def _keep_comments(self, start: int, end: int) -> str:
        """Return the comments of a range that is being deleted, each followed by a line break."""
        line_break = self._newline + self._get_indent(start)
        return "".join(comment + line_break for comment in list_comments(self._text[start:end]))

    def _insert_element(self, value: Any, successor: _Member) -> str:
        offset = successor.start
        indent = self._get_indent(offset) if self._starts_line(offset) else None
        gap = " " if indent is None else self._newline + indent
        element = self._format_member(None, value, indent)
        return f"{self._text[:offset]}{element},{gap}{self._text[offset:]}"

    def _append_member(self, name: str | None, value: Any, last: _Member, closing: int) -> str:
        head = self._text[: last.end]
        if not self._starts_line(last.start):
            return f"{head}, {self._format_member(name, value, None)}{self._text[last.end :]}"
        indent = self._get_indent(last.start)
        line = self._newline + indent + self._format_member(name, value, indent)
        # The new member goes after any comments, which belong to the previous one.
        comments = self._text[last.end : closing].rstrip(_WHITESPACE)
        tail = self._text[last.end + len(comments) :]
        if "," in self._code[last.end : closing]:
            return f"{head}{comments}{line},{tail}"
        return f"{head},{comments}{line}{tail}"

    def _fill_container(self, name: str | None, value: Any, opening: int, closing: int) -> str:
        head = self._text[:closing].rstrip(_WHITESPACE)
        gap = self._text[len(head) : closing]
        is_root = opening == self._plain.index("{")
        if not is_root and "\n" not in self._code.strip():
            return head + self._format_member(name, value, None) + self._text[len(head) :]
        outer_indent = self._get_indent(opening)
        indent = outer_indent + self._detect_indent_unit()
        line = self._newline + indent + self._format_member(name, value, indent)
        if "\n" not in gap:
            gap = self._newline + outer_indent
        return head + line + gap + self._text[closing:]

    def _remove_member(
        self, member: _Member, members: list[_Member], opening: int, closing: int
    ) -> str:
        position = members.index(member)
        next_start = members[position + 1].start if member != members[-1] else closing
        head = self._text[: member.start]
        tail = self._text[member.end :]
        comma = self._code.find(",", member.end, next_start)
        if comma >= 0:
            tail = self._text[member.end : comma] + self._text[comma + 1 :]
        elif position:
            comma = self._code.index(",", members[position - 1].end)
            head = self._text[:comma] + self._text[comma + 1 : member.start]
        head += self._keep_comments(member.start, member.end)
        if len(members) == 1 and not list_comments(self._text[opening:closing]):
            return self._text[: opening + 1] + self._text[closing:]
        return _join_without_gap(head, tail)


def _join_without_gap(head: str, tail: str) -> str:
    """Join the texts around a deleted member, without leaving a blank line or extra spaces."""
    trimmed_head = head.rstrip(" \t")
    trimmed_tail = tail.lstrip(" \t")
    if trimmed_head.endswith("\n"):
        if trimmed_tail.startswith(("\n", "\r\n")):
            return trimmed_head + trimmed_tail.partition("\n")[2]
        return head + trimmed_tail
    if trimmed_head.endswith(("[", "{")):
        return head + trimmed_tail
    return trimmed_head + tail
