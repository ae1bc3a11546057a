"""Limit the commit message that an agent proposes, and remove text that a reader cannot see."""

from __future__ import annotations

import re
import unicodedata

from peer.home.secrets import mask_secrets

TRAILER = "Peer-Task"  # In a commit message, it names the commit's task.
MAX_PROPOSAL_BYTES = 4_000
MAX_MESSAGE_BYTES = 16_000

_INVISIBLE_CATEGORIES = ("Cc", "Cf", "Cs", "Co", "Zl", "Zp")
# Emoji and some scripts need joiners and variation selectors, but never after ASCII or in a run.
_JOINERS = "\u200c\u200d"
_HIDDEN = re.compile(
    r"(?<![^\x00-\x7f\u200c\u200d])[\u200c\u200d\ufe0f]+|(?<=\ufe0f)\ufe0f+"
    r"|[\u034f\u115f\u1160\u3164\uffa0\ufe00-\ufe0e\U000e0000-\U000e0fff]"
)


def limit_proposal(text: str) -> str:
    """Return a text without invisible characters and secrets, cut to `MAX_PROPOSAL_BYTES`."""
    text = mask_secrets(remove_invisible(text[:MAX_MESSAGE_BYTES])).strip()
    if len(text.encode()) <= MAX_PROPOSAL_BYTES:
        return text
    return text.encode()[:MAX_PROPOSAL_BYTES].decode(errors="ignore").rsplit(maxsplit=1)[0]


def remove_invisible(text: str) -> str:
    """Remove control characters, and those that hide or reorder text."""
    visible = "".join(
        character
        for character in re.sub(r"\x1b\[[0-9;]*[A-Za-z]", "", "\n".join(text.splitlines()))
        if character in f"\n\t{_JOINERS}"
        or unicodedata.category(character) not in _INVISIBLE_CATEGORIES
    )
    return _HIDDEN.sub("", visible)
