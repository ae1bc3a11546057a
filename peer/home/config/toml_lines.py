"""Find the statements of a TOML document and the line of a key, which tomllib does not report."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator
from typing import Any

from soma_protocol.records import NamedTuple

KeyPath = tuple[str | int, ...]
# A comment, a string of each of the four kinds, or punctuation outside them.
_TOKEN = (
    r"#[^\n]*"
    r'|"""(?:[^"\\]|\\.|"(?!""))*+"{0,5}'
    r"|'''(?:[^']|'(?!''))*+'{0,5}"
    r'|"(?:[^"\\\n]|\\.)*+"?'
    r"|'[^'\n]*+'?"
    r"|[][{},\n]"
)


class Token(NamedTuple):
    """A comment, a string with its quotes, a bracket, a comma or the end of a line.

    Attributes:
        text: Its characters.
        line: The index of its first line, from 0.
        depth: The number of brackets that are open after it.
    """

    text: str
    line: int
    depth: int

    @property
    def ends_statement(self) -> bool:
        """Whether it is the end of a line outside all brackets."""
        return self.text == "\n" and not self.depth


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


def scan_tokens(source: str) -> Iterator[Token]:
    """Yield the tokens of a document, which need not be valid."""
    line = depth = 0
    for match in re.finditer(_TOKEN, source + "\n", re.DOTALL):
        text = match[0]
        depth += (text in "[{") - (text in "]}")
        yield Token(text, line, depth)
        line += text.count("\n")


def scan_statements(source: str) -> list[Statement]:
    """Return the headers and the keys of a document, as far as it is valid."""
    texts = source.split("\n")
    ends = [token.line + 1 for token in scan_tokens(source) if token.ends_statement]
    statements = []
    table: KeyPath = ()
    last_indices: dict[KeyPath, int] = {}
    for start, end in zip([0, *ends], ends, strict=False):
        first_line = texts[start].strip(" \t\r")
        if first_line[:1] in ("", "#"):
            continue
        try:
            values = tomllib.loads("\n".join(texts[start:end]) + "\n")
        except RecursionError, ValueError:
            break
        if first_line.startswith("["):
            keys, table, values = _list_paths(values)[-1], (), {}
            for position, key in enumerate(keys, 1):
                table = (*table, key)
                if first_line.startswith("[[") and position == len(keys):
                    last_indices[table] = last_indices.get(table, -1) + 1
                if table in last_indices:
                    table = (*table, last_indices[table])
        statements.append(Statement(table, values, range(start, end)))
    return statements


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


def find_unparsed_line(source: str) -> int:
    """Return the first line of the first statement that is invalid by itself."""
    start = max((statement.lines.stop for statement in scan_statements(source)), default=0)
    texts = enumerate(source.split("\n")[start:], start + 1)
    return next((line for line, text in texts if text.strip()[:1] not in ("", "#")), start)


def _find_element(source: str, lines: range, index: int) -> int:
    """Return the index of the line that ends an element of the array in a statement."""
    texts = source.split("\n")
    ends = [
        token.line
        for token in scan_tokens("\n".join(texts[lines.start : lines.stop]))
        if (token.text, token.depth) in ((",", 1), ("]", 0))
    ]
    line = lines.start + ends[index] if index < len(ends) else lines[-1]
    while line > lines.start and texts[line].strip()[:1] in ("", "#", "]"):
        line -= 1
    return line


def _list_paths(table: dict[str, Any]) -> list[KeyPath]:
    """Return the path of each key in a table and in the tables below it, the deepest last."""
    entries: list[tuple[KeyPath, Any]] = [((), table)]
    for path, value in entries:
        if isinstance(value, dict):
            entries.extend(((*path, key), child) for key, child in value.items())
    return [path for path, _ in entries[1:]]
