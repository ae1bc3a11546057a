"""Decide cheaply whether a worker has to poll a forge or to publish a result.

Ticks and the service only ask `is_poll_due`, so a slow forge never delays them.
`peer.extensions.forge.polling.poll` makes the requests and stores the next times.
"""

from __future__ import annotations

from peer.kernel.base import lock
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage import state_keys, statistics
from soma_protocol import HOUR_MS

POLL_LOCK = "forge.lock"
POLL_INTERVAL_MS = 60_000
MAX_DELAY_MS = HOUR_MS


def is_poll_due(peer: LocalPeer) -> bool:
    """Return whether a repository or a publication is due, and no poll is running."""
    if not statistics.may_use_forge(peer.home.db):
        return False
    times = statistics.list_poll_times(peer.home.db).values()
    has_work = any(is_due(peer, time_ms) for time_ms in times) or is_publication_due(peer)
    return has_work and not lock.is_held(peer.folder, POLL_LOCK)


def is_publication_due(peer: LocalPeer) -> bool:
    """Return whether results have changed, or a held or failed publication is to be retried."""
    retry_ms = peer.home.state.get(state_keys.PUBLICATION_RETRY_AT)
    return has_new_results(peer) or (retry_ms > 0 and is_due(peer, retry_ms))


def has_new_results(peer: LocalPeer) -> bool:
    """Return whether the finished work for pull requests has changed since the last poll."""
    stamp = statistics.summarize_pull_request_work(peer.home.db)
    return stamp != peer.home.state.get(state_keys.PUBLICATION_STAMP)


def is_due(peer: LocalPeer, time_ms: int) -> bool:
    """Return whether a wall-clock time has come, or the clock must have been set back."""
    return not 0 < time_ms - peer.clock.wall_ms() <= MAX_DELAY_MS
