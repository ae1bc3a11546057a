"""Keep the members from pushing to a git remote at the same moment.

Small clusters rely on jitter. In larger ones, `delivery.pushes` assigns each member a turn.
"""

from __future__ import annotations

from zlib import crc32

from peer.kernel.storage import Home, state_keys
from peer.kernel.storage.paths import Identity, is_git_url

# This divides the default interval, so a member's heartbeats stay evenly spaced.
TURN_CYCLE_MS = 150_000
MAX_JITTER_MS = 60_000


def compute_jitter_ms(identity: Identity) -> int:
    """Return the fixed delay of a peer's scheduled ticks, which is 0 without a git remote."""
    return crc32(identity.address.encode()) % MAX_JITTER_MS if is_git_url(identity.share) else 0


def get_turn_wait_ms(home: Home, now_ms: int) -> int | None:
    """Return the time until a member's next turn, or None if its cluster takes no turns."""
    offset_ms = home.state.get(state_keys.TURN_OFFSET_MS)
    return (offset_ms - now_ms) % TURN_CYCLE_MS if offset_ms else None
