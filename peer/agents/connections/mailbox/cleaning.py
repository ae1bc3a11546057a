"""Remove the characters of a mail that its reader would not see."""

from __future__ import annotations

import re

from peer.home.text import HIDDEN_CHARACTERS

_LINE_BREAK = re.compile("\r\n|[\r\x0b\x0c\x85\u2028\u2029]")
# Tabs stay, and so does the non-joiner inside a word, which Persian needs.
_HIDDEN = re.compile(rf"(?!\t|(?<=\w)\u200c\w)[{HIDDEN_CHARACTERS}]")


def clean_text(text: str) -> str:
    """Turn every line break into a line feed, and remove control and invisible characters."""
    return _HIDDEN.sub("", _LINE_BREAK.sub("\n", text))


def clean_line(text: str) -> str:
    """Return text as one line, without control and invisible characters."""
    return " ".join(clean_text(text).split())
