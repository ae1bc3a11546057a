"""Pagination cursors: opaque positions in the order in which a home stored its knowledge.

A cursor includes the epoch of the home that issued it. After a repair, or in another home, it
points to the start, so that no item is skipped.
"""

from __future__ import annotations

import re

from peer.kernel.storage import Home

_CURSOR_PATTERN = re.compile(r"([a-z2-7]{8})\.([0-9]{1,15})")


def encode_cursor(home: Home, row_id: int) -> str:
    """Return a pagination cursor that points just after the item with this row id."""
    return f"{_get_epoch_prefix(home)}.{row_id}"


def is_cursor(text: str) -> bool:
    """Return whether a string has the form of a pagination cursor, such as `k3vab2c7.1532`."""
    return _CURSOR_PATTERN.fullmatch(text) is not None


def decode_cursor(home: Home, text: str) -> int:
    """Return the row id in a pagination cursor, or 0 if this database instance did not issue it."""
    match = _CURSOR_PATTERN.fullmatch(text)
    if match is None or match[1] != _get_epoch_prefix(home):
        return 0
    row_id = int(match[2])
    return row_id if row_id <= home.knowledge.get_highest_assigned_row_id() else 0


def _get_epoch_prefix(home: Home) -> str:
    return home.state.epoch[:8]
