"""What a home remembers of a shared folder that cannot be used: since when, why, what was told.

Rules: one outage at a time; it begins with whoever meets it first and ends with the next tick that
comes through. Writers stand inside a transaction.
"""

from __future__ import annotations

from typing import NamedTuple

from peer.storage.key_value import KeyValueStore

_SINCE_KEY = "away_since"
_ERROR_KEY = "away_fault"
_REPORTED_KEY = "away_told"


class Outage(NamedTuple):
    """Wall-clock ms of its beginning, and of the last failed tick told of it (0: none yet)."""

    since_ms: int
    error: str
    reported_ms: int


def get_outage(state: KeyValueStore) -> Outage | None:
    """The outage under way; None while the shared folder can be used, as far as this home knows."""
    since = state.get_int(_SINCE_KEY)
    return (
        Outage(since, state.get_text(_ERROR_KEY) or "", state.get_int(_REPORTED_KEY))
        if since
        else None
    )


def record_outage(state: KeyValueStore, now_ms: int, error: str, *, reported: bool) -> None:
    """The shared folder cannot be used, first or still; `told`: a failed tick is told of it now."""
    known = get_outage(state)
    since, told_ms = (known.since_ms, known.reported_ms) if known else (now_ms, 0)
    state.put_all(
        {_SINCE_KEY: since, _ERROR_KEY: error, _REPORTED_KEY: now_ms if reported else told_ms}
    )


def clear_outage(state: KeyValueStore) -> None:
    """The shared folder is back."""
    if state.get_int(_SINCE_KEY):
        state.put(_SINCE_KEY, 0)
