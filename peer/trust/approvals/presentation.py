"""Turn the untrusted fields of an approval into text that cannot mislead its reader (ASK-40).

Every interface shows fields through this module. Only a field's name begins a line, so no value can
imitate another field. Short fields come first, so no value can push them out of view.
"""

from __future__ import annotations

import json
import re
import unicodedata
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

from peer.home.sanitize import sanitize_text
from peer.home.text import format_count
from peer.trust.approvals.fields import format_value
from peer.trust.approvals.store import Approval
from soma_protocol.errors import UsageError

VALUE_MARGIN = "  > "
MAX_INLINE_CHARS = 72  # Of a name and a value that share a line.
_NAME_MARGIN = "  + "
_MAX_FOLDED_NAME_CHARS = 64
_MIN_FOLDED_ROWS = 2
_PLAIN_NAME = re.compile(r"[\w.\[\]$@-]+", re.ASCII)
_OTHER_TYPE = re.compile(r'null|true|false|\{\}|\[.*\]|".*')
_WORD = re.compile(r"[\w.@/:]+")
_LOOKALIKE_SCRIPTS = ("CYRILLIC", "GREEK", "ARMENIAN", "CHEROKEE", "COPTIC", "LISU")

Wrapper = Callable[[str], list[str]]


class ShownField(NamedTuple):
    """A field as a person reads it.

    Attributes:
        name: Its real name, which is not safe to show.
        label: Its escaped name.
        lines: The escaped lines of its value.
    """

    name: str
    label: str
    lines: list[str]

    @property
    def is_short(self) -> bool:
        """Whether the label and the value fit on one line."""
        return len(self.lines) == 1 and len(self.label) + len(self.lines[0]) + 2 <= MAX_INLINE_CHARS


def escape_line(line: str) -> str:
    """Return a line with codes such as `<200b>` for invisible and look-alike characters.

    A long run of spaces is replaced by its length.
    """
    line = re.sub(" {17,}", lambda match: f"<{len(match[0])} spaces>", line.replace("\t", "<09>"))
    if line.isascii():
        return sanitize_text(line)
    line = sanitize_text(_WORD.sub(_escape_lookalikes, line))
    # `sanitize_text` keeps a selector anywhere, although it has a meaning only after a symbol.
    line = re.sub("(?<![\xa9\xae\u203c-\u3299\U0001f000-\U0001faff])\ufe0f", "<fe0f>", line)
    return "".join(
        char if char.isprintable() or char == "\u200d" else _format_code(char) for char in line
    )


def _format_code(char: str) -> str:
    return f"<{ord(char):02x}>"


def _escape_lookalikes(match: re.Match[str]) -> str:
    """Escape the characters that could pass for ASCII in a word that is partly ASCII."""
    if not re.search("[A-Za-z0-9]", match[0]):
        return match[0]
    has_letter = re.search("[A-Za-z]", match[0])
    is_address = re.search("@|://", match[0])

    def is_lookalike(char: str) -> bool:
        if is_address and char > "\xff" and unicodedata.name(char, "").startswith("LATIN"):
            return True
        if has_letter and unicodedata.name(char, "").startswith(_LOOKALIKE_SCRIPTS):
            return True
        is_variant = char.isalpha() and unicodedata.normalize("NFKC", char).isascii()
        return char > "\xff" and (is_variant or char.isdecimal())

    return "".join(_format_code(char) if is_lookalike(char) else char for char in match[0])


def escape_text(text: str) -> list[str]:
    """Return the escaped lines of a text. Three or more blank lines are replaced by their count."""
    lines: list[str] = []
    blank_count = 0
    for line in [*re.split("\r?\n", text), None]:
        if line is not None and not line.strip(" "):
            blank_count += 1
            continue
        lines += [f"<{blank_count} blank lines>"] if blank_count > 2 else [""] * blank_count
        lines += [] if line is None else [escape_line(line)]
        blank_count = 0
    return lines


def escape_name(name: str) -> str:
    """Return a field's name, in quotes unless it is a plain identifier."""
    return name if _PLAIN_NAME.fullmatch(name) else _quote(name)


def _quote(text: str) -> str:
    return escape_line(json.dumps(text, ensure_ascii=False))


def escape_value(value: Any) -> list[str]:
    """Return the lines of a value. A text is quoted if its ends or its type would be unclear."""
    text = format_value(value)
    is_line = isinstance(value, str) and "\n" not in text.strip()
    if is_line and (not text or text != text.strip() or _OTHER_TYPE.fullmatch(text)):
        return [_quote(text)]
    return escape_text(text)


def list_shown_fields(
    fields: Mapping[str, Any], label: Callable[[str], str] = escape_name
) -> list[ShownField]:
    """Return the short fields in their order, and then the others from the shortest value up."""
    shown = [ShownField(name, label(name), escape_value(fields[name])) for name in fields]
    return sorted(shown, key=lambda field: 0 if field.is_short else len("\n".join(field.lines)))


def format_fields(
    fields: Iterable[ShownField], wrap: Wrapper = lambda line: [line], max_rows: int | None = None
) -> tuple[list[str], bool]:
    """Return the rows that show some fields, and whether anything was left out.

    Args:
        fields: The result of `list_shown_fields`.
        wrap: Splits a line into rows that fit behind `VALUE_MARGIN`.
        max_rows: The rows that the long values share, or None to leave nothing out. Each value
            gets at least two, and a further row says how many are missing.
    """
    rows: list[str] = []
    blocks: list[tuple[str, list[str]]] = []
    for field in fields:
        if field.is_short and len(wrap(line := f"{field.label}: {field.lines[0]}")) == 1:
            rows.append(line)
        else:
            blocks.append((field.label, [row for line in field.lines for row in wrap(line)]))
    is_folded = False
    for index, (label, value_rows) in enumerate(blocks):
        shown_label, shown_rows = label, [VALUE_MARGIN + row for row in value_rows]
        if max_rows is not None:
            share = max(max_rows // (len(blocks) - index), _MIN_FOLDED_ROWS)
            shown_label, shown_rows = _fold_label(label), fold_rows(shown_rows, share)
            max_rows -= len(shown_rows) + 1
        is_folded |= shown_label != label or len(shown_rows) != len(value_rows)
        first_row, *other_rows = wrap(f"{shown_label}:")
        rows += [first_row, *(_NAME_MARGIN + row for row in other_rows), *shown_rows]
    return rows, is_folded


def _fold_label(label: str) -> str:
    if len(label) <= _MAX_FOLDED_NAME_CHARS:
        return label
    return f"{label[:20]}<{len(label) - 40} characters>{label[-20:]}"


def fold_rows(rows: list[str], max_rows: int) -> list[str]:
    """Return the first and last rows, at most `max_rows`, around one that counts the others."""
    if len(rows) <= max_rows + 1:
        return rows
    tail_count = max(max_rows // 4, 1)
    gap = f"  … {format_count(len(rows) - max_rows, 'line')} not shown"
    return [*rows[: max_rows - tail_count], gap, *rows[-tail_count:]]


def format_editable(value: Any) -> str:
    """Return a value for an editor or a form, with LF line ends and codes for hidden characters."""
    return "".join(
        _format_code(char) if _is_hidden(char) else char
        for char in format_value(value).replace("\r\n", "\n")
    )


def parse_edit(value: Any, edited: str) -> str | None:
    """Return the correction for an edit of `format_editable(value)`, or None if it is unchanged.

    The value's own hidden characters and line ends are restored, so that only the edit changes it.
    """
    edited = edited.replace("\r\n", "\n")
    if edited == format_editable(value):
        return None
    original = format_value(value)
    for char in filter(_is_hidden, set(original.replace("\r\n", "\n"))):
        edited = edited.replace(_format_code(char), char)
    return edited.replace("\n", "\r\n") if "\r\n" in original else edited


def _is_hidden(char: str) -> bool:
    return char not in "\n\t\u200d" and (not char.isprintable() or sanitize_text(char) != char)


def describe_origin(approval: Approval) -> str:
    """Return a phrase that names an approval's request and the requester, or ""."""
    if not approval.request:
        return ""
    requester = f" from {approval.requester}" if approval.requester else ""
    return escape_line(f"for the request {approval.request[:8]}{requester}")


def parse_assignments(fields: Mapping[str, Any], assignments: Iterable[str]) -> dict[str, str]:
    """Return the text for each name in some `FIELD=VALUE` arguments. A name may contain `=`.

    Raises:
        UsageError: An argument has no `=`.
    """
    corrections = {}
    for assignment in assignments:
        if "=" not in assignment:
            raise UsageError("a correction needs a value", "write it as FIELD=VALUE")
        names = [name for name in fields if assignment.startswith(f"{name}=")]
        name = min(names, key=len, default=assignment.partition("=")[0])
        corrections[name] = assignment[len(name) + 1 :]
    return corrections
