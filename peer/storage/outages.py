"""Record the period during which the shared folder is unavailable.

There is at most one outage. It starts when any process meets the error, and ends with the next
successful tick. Writes require a transaction.
"""

from __future__ import annotations

from typing import NamedTuple

from peer.storage.key_value import KeyValueStore

_SINCE_KEY = "away_since"
_ERROR_KEY = "away_fault"
_REPORTED_KEY = "away_told"


class Outage(NamedTuple):
    """An ongoing outage of the shared folder.

    Attributes:
        since_ms: The wall-clock time at which it started.
        error: The latest error message.
        reported_ms: The wall-clock time at which a failed tick last reported it, or 0.
    """

    since_ms: int
    error: str
    reported_ms: int


def get_outage(state: KeyValueStore) -> Outage | None:
    """Return the ongoing outage of the shared folder, or None if none is recorded."""
    since_ms = state.get_int(_SINCE_KEY)
    if not since_ms:
        return None
    return Outage(since_ms, state.get_text(_ERROR_KEY) or "", state.get_int(_REPORTED_KEY))


def record_outage(state: KeyValueStore, now_ms: int, error: str, *, reported: bool) -> None:
    """Start an outage of the shared folder, or update the ongoing one.

    Args:
        state: The home's key-value table.
        now_ms: The wall-clock time.
        error: The error message.
        reported: Whether a failed tick is reporting the outage now.
    """
    outage = get_outage(state)
    since_ms, reported_ms = (outage.since_ms, outage.reported_ms) if outage else (now_ms, 0)
    state.put_all(
        {
            _SINCE_KEY: since_ms,
            _ERROR_KEY: error,
            _REPORTED_KEY: now_ms if reported else reported_ms,
        }
    )


def clear_outage(state: KeyValueStore) -> None:
    """Record that the shared folder is available again."""
    if state.get_int(_SINCE_KEY):
        state.put(_SINCE_KEY, 0)
