"""Find a member's next turn to push to a git remote, which `delivery.pushes` assigns."""

from __future__ import annotations

from peer.kernel.storage import Home, state_keys

# This divides the default interval, so a member's heartbeats stay evenly spaced.
TURN_CYCLE_MS = 150_000


def get_turn_wait_ms(home: Home, now_ms: int) -> int | None:
    """Return the time until a member's next turn, or None if its cluster takes no turns."""
    offset_ms = home.state.get(state_keys.TURN_OFFSET_MS)
    return (offset_ms - now_ms) % TURN_CYCLE_MS if offset_ms else None
