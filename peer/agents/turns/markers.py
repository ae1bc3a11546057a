"""Recognise the reserved words with which a turn says that it has nothing to send."""

from __future__ import annotations

import re
from collections.abc import Sequence

NO_REPLY = "NO_REPLY"
HEARTBEAT_OK = "HEARTBEAT_OK"  # OpenClaw's checklists ask for this instead.
UNKNOWN = "UNKNOWN"  # It passes on a question to the whole team.

_MARKUP = " \t\r\n.*_`\"'"  # A model may put these around such a word.
# Code is matched first, and kept.
_MARKER_LINE = (
    r"(?ms)(?P<code>```.*?(?:```|\Z))|^[ \t]*+[*_`]{0,2}(?:WORDS)[*_`.]{0,3}[ \t\r]*+$\n?"
)


def is_silent(text: str) -> bool:
    """Return whether a final text says that there is nothing to send."""
    return not text.strip() or text.strip(_MARKUP) in (NO_REPLY, HEARTBEAT_OK)


def remove_markers(text: str, words: Sequence[str] = (NO_REPLY, HEARTBEAT_OK)) -> str:
    """Remove each reserved word that is alone on its line, outside a text's code (BRIEF-5).

    A text that consists of such words becomes the first of them.
    """
    if not (found := [word for word in words if word in text]):
        return text
    pattern = re.compile(_MARKER_LINE.replace("WORDS", "|".join(found)))
    rest = pattern.sub(lambda match: match["code"] or "", text)
    return text if rest == text else rest.strip() or min(found, key=text.index)


def is_unknown(text: str) -> bool:
    """Return whether a final text says only that its author does not know."""
    return text.strip(_MARKUP) == UNKNOWN
