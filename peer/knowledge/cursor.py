"""A cursor: a place in the order in which things became known in one home, as it is told others.

It names the life of the home that gave it: after a repair, or in another home, it is a place before
everything, so that nothing is passed over.
"""

from __future__ import annotations

import re

from peer.storage import Home

_CURSOR_PATTERN = re.compile(r"([a-z2-7]{8})\.([0-9]{1,15})")


def encode_cursor(home: Home, row_id: int) -> str:
    """The place after what has the number `n`."""
    return f"{_get_epoch_prefix(home)}.{row_id}"


def is_cursor(text: str) -> bool:
    """Whether a text has the form of one, such as k3vab2c7.1532."""
    return _CURSOR_PATTERN.fullmatch(text) is not None


def decode_cursor(home: Home, text: str) -> int:
    """The number after which comes what is new; 0 where this home did not give this cursor."""
    found = _CURSOR_PATTERN.fullmatch(text)
    if found is None or found[1] != _get_epoch_prefix(home):
        return 0
    n = int(found[2])
    return n if n <= home.knowledge.get_highest_assigned_row_id() else 0


def _get_epoch_prefix(home: Home) -> str:
    return home.state.epoch[:8]
