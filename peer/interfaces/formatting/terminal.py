"""Measure and wrap sanitized text for a terminal.

Widths follow Unicode's East Asian Width. Where terminals differ, the larger width is used.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from peer.interfaces.formatting.hints import COMMAND_PATTERN

MIN_COLUMNS = 20
_WORD_OR_GAP_PATTERN = re.compile(r" +|[^ ]+")
_QUOTED_COMMAND_PATTERN = re.compile("`[^`]*`")
_COLOUR_PATTERN = re.compile(r"\x1b\[\d+m")
_PIP = r"(?:uv|'[^']*' -m|\S+ -m) pip install .*"


def display_width(text: str) -> int:
    """Return the number of terminal columns that sanitized text occupies."""
    return len(text) if text.isascii() else sum(map(_load_width_function(), text))


def pad_to_width(text: str, columns: int) -> str:
    """Append spaces until the text occupies `columns` terminal columns."""
    return text + " " * (columns - display_width(text))


def wrap_line(line: str, columns: int | None) -> list[str]:
    """Wrap a sanitized line to `columns`, breaking at spaces where possible.

    If `columns` is None, the line is returned as a single row.
    """
    if columns is None or display_width(line) <= (columns := max(columns, MIN_COLUMNS)):
        return [line]
    rows = list[str]()
    row = ""
    for piece in _WORD_OR_GAP_PATTERN.findall(line):
        if display_width(row) + display_width(piece) <= columns:
            row += piece
            continue
        if row.strip():
            rows.append(row.rstrip(" "))
            row = ""
        if piece.isspace():
            continue  # The line break replaces the spaces.
        *full_rows, row = _split_word(row + piece, columns)
        rows += full_rows
    return [*rows, row.rstrip(" ")] if row.strip() or not rows else rows


def wrap_advice(text: str, columns: int | None) -> list[str]:
    """Wrap a trusted line with a hanging indent, never splitting a word or a command.

    A row with a long command may exceed `columns`, so that the command can still be copied.
    """
    plain = _COLOUR_PATTERN.sub("", text)
    if columns is None or display_width(plain) <= columns:
        return [text]
    # Indent continuation rows past a leading label or bullet.
    prefix = re.match(r".*\S  +(?=\S)| *[-!→] ", plain[: columns // 2])
    indent = display_width(prefix[0]) if prefix else len(plain) - len(plain.lstrip()) + 2
    rows = [""]
    used = 0
    for gap, word in re.findall(f"( *)((?:`[^`]*`|{COMMAND_PATTERN}|{_PIP}|[^ ])+)", text):
        size = display_width(_COLOUR_PATTERN.sub("", word))
        if used + len(gap) > indent and used + len(gap) + size > columns:
            row_indent = indent if indent + size <= columns else min(indent, 4)
            rows.append(" " * row_indent + word)
            used = row_indent + size
        else:
            rows[-1] += gap + word
            used += len(gap) + size
    return rows


def truncate_line(text: str, columns: int | None) -> str:
    """Shorten a sanitized line to `columns` with "…", never cutting a backticked command."""
    if columns is None or len(text) <= columns:
        return text
    end = columns - 1
    command_ends = (
        match.end()
        for match in _QUOTED_COMMAND_PATTERN.finditer(text)
        if match.start() < end < match.end()
    )
    end = next(command_ends, end)
    return text if end >= len(text) else f"{text[:end]}…"


def _split_word(word: str, columns: int) -> list[str]:
    """Split an overlong word into rows, keeping combining marks with their base character."""
    rows = list[str]()
    start = 0
    used = 0
    for index, size in enumerate(map(_load_width_function(), word)):
        if used + size > columns:
            rows.append(word[start:index])
            start = index
            used = 0
        used += size
    return [*rows, word[start:]]


def _load_width_function() -> Callable[[str], int]:
    """Return a function that measures one character, loading the Unicode tables on demand."""
    from unicodedata import category, east_asian_width

    def columns(char: str) -> int:
        if char == "\ufe0f":
            return 1  # This selector turns a narrow symbol into a wide emoji.
        if char == "\u200d" or category(char) in ("Mn", "Me"):
            return 0
        return 2 if east_asian_width(char) in "WF" else 1

    return columns
