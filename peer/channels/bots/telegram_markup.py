"""Write the styles of a Telegram message as marks in its text.

An app takes marks out of a typed text and sends entities instead, so `__init__.py` arrives as
`init.py`. A style can also carry meaning, such as a price that is struck out or a link's address.
"""

from __future__ import annotations

# These are the marks that the apps read. The others are from HTML.
_MARKS = {
    "bold": ("**", "**"),
    "italic": ("__", "__"),
    "strikethrough": ("~~", "~~"),
    "spoiler": ("||", "||"),
    "code": ("`", "`"),
    "pre": ("```{language}\n", "\n```"),
    "text_link": ("[", "]({url})"),
    "underline": ("<u>", "</u>"),
    "blockquote": ("<blockquote>", "</blockquote>"),
    "expandable_blockquote": ("<blockquote>", "</blockquote>"),
}


def insert_marks(text: str, entities: object) -> str:
    """Return a text with the marks of its entities, whose positions are in UTF-16 code units."""
    marks: list[tuple[tuple[int, int, int, int], str]] = []
    for index, entity in enumerate(entities if isinstance(entities, list) else ()):
        match entity:
            case {"type": str(style), "offset": int(start), "length": int(length)} if (
                style in _MARKS and start >= 0 and length > 0
            ):
                fields = {name: entity.get(name, "") for name in ("language", "url")}
                opening, closing = (mark.format(**fields) for mark in _MARKS[style])
                # At one position, marks close before others open, and an outer one is outside.
                marks.append(((start, 1, -length, index), opening))
                marks.append(((start + length, 0, length, -index), closing))
    units = text.encode("utf-16-le", "replace")
    pieces, end = [], 0
    for (position, *_), mark in sorted(marks):
        pieces += [units[2 * end : 2 * position], mark.encode("utf-16-le", "replace")]
        end = position
    return b"".join([*pieces, units[2 * end :]]).decode("utf-16-le", "replace")
