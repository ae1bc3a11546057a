"""Parse a TOML file that a user has written, and find the line that an error refers to."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from peer.platform.encoding import decode_text
from soma_protocol.errors import UsageError

KeyPath = tuple[str | int, ...]
_MIXED_LIST_REMEDY = "define the key once: as a list in brackets, or with [[tables]], but not both"


class Statement(NamedTuple):
    """A table's header, or a key with its value.

    Attributes:
        table: The path of the table that it opens or belongs to, with the index in any array.
        values: The key with its value, or nothing for a header.
        lines: The indices of its lines, from 0.
    """

    table: KeyPath
    values: dict[str, Any]
    lines: range

    @property
    def paths(self) -> list[KeyPath]:
        """The paths of the table and of the keys that it defines."""
        return [self.table, *((*self.table, *path) for path in _list_paths(self.values))]


def decode_source(path: str, data: bytes) -> str:
    """Return a file's text without a byte order mark, or raise UsageError if it is not text."""
    try:
        return decode_text(data).replace("\r\n", "\n")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise UsageError(f"{path}, line {line}: invalid text; save the file as UTF-8") from error


def parse_toml(path: str, source: str) -> dict[str, Any]:
    """Parse TOML text, or raise UsageError with the file's path, the line and the reason."""
    try:
        return tomllib.loads(source)
    except tomllib.TOMLDecodeError as error:
        match = re.fullmatch(r"(.*) \(at line (\d+), column \d+\)", str(error))
        # An unclosed string or list is noticed only at the end of the file.
        reason, line = match.groups() if match else (error, _find_unparsed_line(source))
        remedy = _MIXED_LIST_REMEDY if "immutable namespace" in str(reason) else ""
        raise UsageError(f"{path}, line {line}: invalid TOML: {reason}", remedy) from error
    except (RecursionError, ValueError) as error:
        raise UsageError(
            f"{path}, line {_find_unparsed_line(source)}: a value is too large or nested too deeply"
        ) from error


def find_line(source: str, location: KeyPath) -> int:
    """Return the line of a key, or else of a task's top-level default, or else of its table."""
    statements: dict[KeyPath, Statement] = {}
    for statement in scan_statements(source):
        for path in statement.paths:
            for length in range(len(path)):
                statements.setdefault(path[: length + 1], statement)
    prefixes = [location[:length] for length in range(len(location), 0, -1)]
    if location[:1] == ("task",) and location[2:]:
        prefixes.insert(-2, location[2:3])
    for path in (path for path in prefixes if path in statements):
        lines = statements[path].lines
        index = location[len(path)] if location[: len(path)] == path != location else None
        return (_find_element(source, lines, index) if isinstance(index, int) else lines.start) + 1
    return 1


def _find_element(source: str, lines: range, index: int) -> int:
    """Return the index of the line that ends an element of the array in a statement."""
    texts = source.split("\n")
    for end in lines:
        with suppress(RecursionError, ValueError):
            value: Any = tomllib.loads("\n".join([*texts[lines.start : end + 1], "]"]))
            while isinstance(value, dict):
                [value] = value.values()
            if len(value) > index:
                return end
    return lines[-1]


def _find_unparsed_line(source: str) -> int:
    return max((statement.lines.stop for statement in _scan_lines(source)), default=0) + 1


def scan_statements(source: str) -> list[Statement]:
    """Return the headers and the keys of a document, without its comments and blank lines."""
    texts = source.split("\n")
    return [
        statement
        for statement in _scan_lines(source)
        if texts[statement.lines.start].strip()[:1] not in ("", "#")
    ]


def _scan_lines(source: str) -> Iterator[Statement]:
    """Yield each statement, comment and blank line, as far as the document is valid.

    tomllib reports no positions, so each statement is found as the shortest run of lines that it
    accepts. Text inside a multi-line string is therefore never mistaken for a key.
    """
    lines = source.split("\n")
    table: KeyPath = ()
    last_indices: dict[KeyPath, int] = {}
    start = 0
    for end, line in enumerate(lines):
        if end > start and not re.search(r"\"\"\"|'''|[]}]", line):
            continue  # This line cannot end a multi-line value.
        try:
            values = tomllib.loads("\n".join(lines[start : end + 1]) + "\n")
        except RecursionError, ValueError:
            continue
        if (header := lines[start].lstrip()).startswith("["):
            keys, table, values = _list_paths(values)[-1], (), {}
            for position, key in enumerate(keys, 1):
                table = (*table, key)
                if header.startswith("[[") and position == len(keys):
                    last_indices[table] = last_indices.get(table, -1) + 1
                if table in last_indices:
                    table = (*table, last_indices[table])
        yield Statement(table, values, range(start, end + 1))
        start = end + 1


def _list_paths(table: dict[str, Any]) -> list[KeyPath]:
    """Return the path of each key in a table and in the tables below it, the deepest last."""
    entries: list[tuple[KeyPath, Any]] = [((), table)]
    for path, value in entries:
        if isinstance(value, dict):
            entries.extend(((*path, key), child) for key, child in value.items())
    return [path for path, _ in entries[1:]]
