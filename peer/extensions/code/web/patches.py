"""Parse a file's patch into numbered lines, and find the words that differ between two lines."""

from __future__ import annotations

import re
from difflib import SequenceMatcher
from typing import NamedTuple

from peer.interfaces.formatting.output import sanitize_text

Part = tuple[bool, str]  # Whether a part of a line has changed, and its text.

MAX_COMPARED_WORDS = 80  # Of one line. The comparison takes at least quadratic time.
_MIN_SIMILARITY = 0.5
_CONTEXT_LINES = 3  # The default of git.
_HUNK_HEADER = re.compile(r"@@ -(\d+)(?:,\d+)? \+(\d+)")
_LINE_KINDS = {"+": "added", "-": "removed", " ": "context"}
_WORD = re.compile(r"\w+|\s+|.")


class DiffLine(NamedTuple):
    """One line of a patch, or the gap of unchanged lines that a patch leaves out.

    Attributes:
        kind: `added`, `removed`, `context` or `gap`.
        old_number: The line's number before the change, or 0 if it has none.
        new_number: The same after the change. A gap has the numbers of its first line.
        text: The content, with invisible characters as codes. A gap has the next hunk's header.
        length: The number of lines in a gap, or None if it extends to the end of the file.
        lacks_newline: Whether the file ends with this line, without a line break.
    """

    kind: str
    old_number: int
    new_number: int
    text: str
    length: int | None = None
    lacks_newline: bool = False


def parse_patch(patch: str) -> list[DiffLine]:
    """Return the lines of a patch, with a gap before each hunk and where the file may continue."""
    lines: list[DiffLine] = []
    old_number = new_number = 1
    for text in patch.split("\n")[:-1]:
        if header := _HUNK_HEADER.match(text):
            length = max(0, min(int(header[1]) - old_number, int(header[2]) - new_number))
            lines.append(DiffLine("gap", old_number, new_number, sanitize_text(text), length))
            old_number = int(header[1])
            new_number = int(header[2])
        elif kind := _LINE_KINDS.get(text[:1]):
            is_old = kind != "added"
            is_new = kind != "removed"
            numbers = (old_number if is_old else 0, new_number if is_new else 0)
            lines.append(DiffLine(kind, *numbers, sanitize_text(text[1:])))
            old_number += is_old
            new_number += is_new
        else:
            lines[-1] = lines[-1]._replace(lacks_newline=True)
    ending = lines[-_CONTEXT_LINES:]
    if ending and all(line.kind == "context" and not line.lacks_newline for line in ending):
        lines.append(DiffLine("gap", old_number, new_number, ""))
    return lines


def mark_changed_words(old: str, new: str) -> tuple[list[Part], list[Part]]:
    """Split two similar lines into equal and changed parts. Other lines get no parts."""
    old_words = _WORD.findall(old)
    new_words = _WORD.findall(new)
    if max(len(old_words), len(new_words)) > MAX_COMPARED_WORDS:
        return [], []
    matcher = SequenceMatcher(str.isspace, old_words, new_words)
    if matcher.ratio() < _MIN_SIMILARITY:
        return [], []
    old_parts = []
    new_parts = []
    for kind, old_start, old_end, new_start, new_end in matcher.get_opcodes():
        old_parts.append((kind != "equal", "".join(old_words[old_start:old_end])))
        new_parts.append((kind != "equal", "".join(new_words[new_start:new_end])))
    return old_parts, new_parts
