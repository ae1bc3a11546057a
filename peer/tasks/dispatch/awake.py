"""Decide when tasks keep the machine from sleeping on idle.

Workers hold the request. While all tasks are on other peers or delayed, one worker stays alive only
for that purpose, because a sleeping machine would not assign, check or retry anything.
"""

from __future__ import annotations

from contextlib import suppress

from peer.core.local_peer import LocalPeer
from peer.platform.sleep import SleepInhibitor, is_inhibitor_installed
from peer.storage import state_keys
from soma_protocol import HOUR_MS
from soma_protocol.errors import HomeError

_RETRY_INTERVAL_MS = HOUR_MS


def is_awake_worker_needed(peer: LocalPeer) -> bool:
    """Return whether it is worth starting a worker only to keep the machine awake."""
    if not _should_stay_awake(peer) or not is_inhibitor_installed():
        return False
    refused_ms = peer.home.state.get(state_keys.INHIBITOR_REFUSED_AT)
    return not 0 <= peer.clock.wall_ms() - refused_ms < _RETRY_INTERVAL_MS


def update_inhibitor(peer: LocalPeer, inhibitor: SleepInhibitor) -> bool:
    """Acquire or release a worker's request to stay awake, and return whether it is active."""
    if not _should_stay_awake(peer):
        inhibitor.release()
        return False
    inhibitor.acquire()
    if inhibitor.is_active:
        return True
    if is_awake_worker_needed(peer):  # Otherwise every tick would start a worker to try again.
        with suppress(HomeError), peer.home.transaction(durable=False):
            peer.home.state.put(state_keys.INHIBITOR_REFUSED_AT, peer.clock.wall_ms())
    return False


def _should_stay_awake(peer: LocalPeer) -> bool:
    return peer.settings.work.awake == "yes" and peer.home.tasks.has_active_task()
