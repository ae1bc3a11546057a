"""Make untrusted text safe to show in a terminal or a chat.

Characters that could control a terminal or hide content are shown as codes such as `<1b>`. These
are control characters, direction marks and overrides, characters without a glyph, surrogates and
long runs of combining marks. Joiners are kept between emoji, and tabs become spaces.
"""

from __future__ import annotations

import re
from itertools import accumulate

from peer.home.text import HIDDEN_CHARACTERS

MAX_COMBINING_MARKS = 8  # Per base character; real scripts use at most four.
_EMOJI = r"\u2190-\u2bff\ufe0f\U0001f000-\U0001faff"
_UNSAFE_PATTERN = re.compile(f"[{HIDDEN_CHARACTERS}]|\u200d(?![{_EMOJI}])|(?<![{_EMOJI}])\u200d")


def sanitize_text(text: str) -> str:
    """Replace control and invisible characters with visible codes such as `<1b>`."""
    if text.isascii() and text.isprintable():
        return text
    text = _UNSAFE_PATTERN.sub(_format_code_point, text.expandtabs(8))
    return text if text.isascii() else _limit_combining_marks(text)


def escape_json(json: str) -> str:
    """Escape control and invisible characters in encoded JSON without changing its value."""
    return _UNSAFE_PATTERN.sub(_format_json_escape, json)


def _format_code_point(match: re.Match[str]) -> str:
    return f"<{ord(match[0]):02x}>"


def _format_json_escape(match: re.Match[str]) -> str:
    units = match[0].encode("utf-16-be", "surrogatepass")
    return "".join(f"\\u{units[offset : offset + 2].hex()}" for offset in range(0, len(units), 2))


def _limit_combining_marks(text: str) -> str:
    """Escape long runs of combining marks, which would be drawn over neighbouring lines."""
    from unicodedata import combining

    if not any(map(combining, text)):
        return text
    run_lengths = accumulate(
        text, lambda run_length, char: run_length + 1 if combining(char) else 0, initial=0
    )
    return "".join(
        f"<{ord(char):02x}>" if run_length > MAX_COMBINING_MARKS else char
        for char, run_length in zip(text, list(run_lengths)[1:], strict=True)
    )
