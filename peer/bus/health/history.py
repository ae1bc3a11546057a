"""Record each member's liveness for the last 24 hours, which the dashboard draws as a bar.

Time is divided into slots. A slot has the worst state that any liveness check in it has found, and
is unknown without a check. The record is one value, with a digit for each member and slot. It is
written once in each slot, and again only if a state gets worse.
"""

from __future__ import annotations

import json
from collections.abc import Mapping

from peer.home.storage import Home, state_keys

SLOT_MS = 30 * 60_000
SLOT_COUNT = 48
_STATES = ("unknown", "alive", "halted", "late", "dead")  # A higher index takes precedence.
_DIGITS = {state: str(index) for index, state in enumerate(_STATES)} | {"suspect": "4"}


def record_states(home: Home, states: Mapping[str, str], now_ms: int) -> None:
    """Add the states of a liveness check by name, and forget other names. Needs a transaction."""
    previous = _load_digits(home, now_ms)
    current = {}
    for name in states:  # The loop calls no function, because it runs for 1,000 members.
        digits = previous[name] if name in previous else "0" * SLOT_COUNT
        digit = _DIGITS[states[name]] if states[name] in _DIGITS else "0"
        current[name] = digits[:-1] + digit if digit > digits[-1] else digits
    if current != previous:
        home.state.put(state_keys.LIVENESS_HISTORY, json.dumps([now_ms // SLOT_MS, current]))


class LivenessHistory:
    """The recorded states of the `SLOT_COUNT` slots up to a wall-clock time."""

    def __init__(self, home: Home, now_ms: int) -> None:
        self._digits = _load_digits(home, now_ms)

    def list_states(self, name: str) -> list[str]:
        """Return a member's state in each slot, the oldest first. Suspect counts as dead."""
        return [_STATES[int(digit)] for digit in self._digits.get(name, "0" * SLOT_COUNT)]


def _load_digits(home: Home, now_ms: int) -> dict[str, str]:
    """Return each member's digits, shifted so that the last one is for the present slot."""
    digits_by_name: dict[str, str]
    slot, digits_by_name = json.loads(home.state.get(state_keys.LIVENESS_HISTORY) or "[0, {}]")
    shift = now_ms // SLOT_MS - slot  # It is negative if the clock was set back.
    if abs(shift) >= SLOT_COUNT:
        return {}
    padding = "0" * SLOT_COUNT
    start = SLOT_COUNT + shift
    return {
        name: (padding + digits_by_name[name] + padding)[start : start + SLOT_COUNT]
        for name in digits_by_name
    }
