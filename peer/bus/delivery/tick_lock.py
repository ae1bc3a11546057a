"""Run an action between two ticks, under the tick lock and with a deadline."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from peer.home import lock
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import HumanNeededError, ShareError

SHARE_TIMEOUT_MS = 2_000
LOCK_RETRY_MS = 50


def run_with_tick_lock(peer: LocalPeer, action: Callable[[LocalPeer], bool]) -> bool:
    """Wait for a running tick and run an action, all within `SHARE_TIMEOUT_MS`.

    Returns:
        The action's result, or False if the lock stayed busy, the shared folder failed or the peer
        needs a person's attention.
    """
    with suppress(HumanNeededError, ShareError):  # The next tick reports the error.
        bounded_peer = peer.with_deadline(peer.clock.monotonic_ms() + SHARE_TIMEOUT_MS)
        for _ in range(SHARE_TIMEOUT_MS // LOCK_RETRY_MS):
            with lock.try_acquire_briefly(peer.folder) as acquired:
                if acquired:
                    return action(bounded_peer)
            sleep_ms(LOCK_RETRY_MS)
    return False
