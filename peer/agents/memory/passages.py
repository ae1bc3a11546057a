"""Split texts into passages, so that one sentence of a long text can be found and shown."""

from __future__ import annotations

import re
from collections.abc import Iterator

MAX_PASSAGE_BYTES = 650  # Three fit into a briefing.
_MAX_MARKDOWN_BYTES = 400  # Neighbouring lines of a note often have different subjects.
_MAX_HEADING_CHARS = 80
_BOUNDARIES = [text.encode() for text in ("\n\n", "\n", ". ", "。", "，", " ", ",")]
_OVERLAP_CHARS = 12


def split_text(text: str, max_bytes: int = MAX_PASSAGE_BYTES) -> Iterator[str]:
    """Yield pieces of at most `max_bytes`, which end with a paragraph, sentence or word if any."""
    data = text.strip().encode(errors="replace")
    start = 0
    while len(data) - start > max_bytes:
        window = data[start : start + max_bytes]
        ends = (window.rfind(boundary) + len(boundary) for boundary in _BOUNDARIES)
        end = next((end for end in ends if end > max_bytes // 4), None)
        piece = window[:end].decode(errors="ignore")
        # Without a boundary, the cut may be inside a word, which the next piece then repeats.
        start += end or len(piece[:-_OVERLAP_CHARS].encode())
        if piece.strip():
            yield piece.strip()
    if rest := data[start:].decode().strip():
        yield rest


def split_markdown(text: str) -> Iterator[str]:
    """Yield the passages of a Markdown text. Each begins with the heading of its section."""
    for section in re.split(r"(?m)^(?=#{1,6} )", text.replace("\r\n", "\n")):
        heading, _, body = section.partition("\n")
        if heading.startswith("#") and len(heading) <= _MAX_HEADING_CHARS and body.strip():
            yield from (f"{heading}\n{piece}" for piece in split_text(body, _MAX_MARKDOWN_BYTES))
        else:
            yield from split_text(section, _MAX_MARKDOWN_BYTES)
