"""Keep the members from pushing to a git remote at the same moment."""

from __future__ import annotations

from zlib import crc32

from peer.home.storage.paths import Identity, is_git_url

MAX_JITTER_MS = 60_000


def compute_jitter_ms(identity: Identity) -> int:
    """Return the fixed delay of a peer's scheduled ticks, which is 0 without a git remote."""
    return crc32(identity.address.encode()) % MAX_JITTER_MS if is_git_url(identity.share) else 0
