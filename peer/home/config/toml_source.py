"""Parse a TOML file that a user has written, and find the line that an error refers to."""

from __future__ import annotations

import re
import tomllib
from typing import Any

from peer.platform.encoding import decode_text
from soma_protocol.errors import UsageError

KeyPath = tuple[str | int, ...]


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
        reason, line = match.groups() if match else (error, _scan_statements(source)[1])
        raise UsageError(f"{path}, line {line}: invalid TOML: {reason}") from error
    except (RecursionError, ValueError) as error:
        raise UsageError(
            f"{path}, line {_scan_statements(source)[1]}: a value is too large or nested too deeply"
        ) from error


def find_line(source: str, location: KeyPath) -> int:
    """Return the line of a key, or else of a task's top-level default, or else of its table."""
    lines = _scan_statements(source)[0]
    default = location[2:3] if location[:1] == ("task",) else ()
    candidates = (location[:3], default, location[:2], location[:1])
    return next((lines[path] for path in candidates if path in lines), 1)


def _scan_statements(source: str) -> tuple[dict[KeyPath, int], int]:
    """Return the line of each key and table, and the line at which the last statement starts.

    tomllib reports no positions, so each statement is found as the shortest run of lines that it
    accepts. Text inside a multi-line string is therefore never mistaken for a key.
    """
    lines = source.split("\n")
    positions: dict[KeyPath, int] = {}
    table: KeyPath = ()
    task_count = 0
    start = 0
    for end, line in enumerate(lines):
        if end > start and not re.search(r"\"\"\"|'''|[]}]", line):
            continue  # This line cannot end a multi-line value.
        try:
            statement = tomllib.loads("\n".join(lines[start : end + 1]))
        except (RecursionError, ValueError):
            continue
        for key, value in statement.items():
            if not lines[start].lstrip().startswith("["):
                for path in _list_paths(statement):
                    positions.setdefault((*table, *path), start + 1)
                continue
            if key == "task" and isinstance(value, list):
                table = (key, task_count)
                task_count += 1
            elif key == "task" and task_count and value:
                table = (key, task_count - 1, *value)
            else:
                table = _list_paths(statement)[-1]
            for length in range(len(table)):
                positions.setdefault(table[: length + 1], start + 1)
        start = end + 1
    return positions, start + 1


def _list_paths(table: dict[str, Any]) -> list[KeyPath]:
    """Return the path of each key in a table and in the tables below it, the deepest last."""
    entries: list[tuple[KeyPath, Any]] = [((), table)]
    for path, value in entries:
        if isinstance(value, dict):
            entries.extend(((*path, key), child) for key, child in value.items())
    return [path for path, _ in entries[1:]]
