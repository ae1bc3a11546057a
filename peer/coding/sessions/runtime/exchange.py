"""Exchange heartbeats between ticks, so that sessions are known within seconds.

The watcher of each session calls `PresenceSync.step`. It writes a heartbeat when the sessions have
changed, and reads the others' heartbeats only while a local session is busy, because only a busy
session sends mail. Every access to the shared folder has a deadline.
"""

from __future__ import annotations

from contextlib import suppress

from peer.bus.delivery.tick_lock import SHARE_TIMEOUT_MS, run_with_tick_lock
from peer.bus.delivery.write_heartbeat import has_urgent_presence, publish_between_ticks
from peer.coding.sessions.runtime.announcements import is_announcement_due
from peer.coding.sessions.runtime.registry import REFRESH_INTERVAL_MS, list_live_sessions
from peer.home.local_peer import LocalPeer
from peer.service.tick.receiving import receive_only
from soma_protocol.errors import HumanNeededError, ShareError
from soma_registry.batch import get_batching

MIN_EXCHANGE_INTERVAL_MS = 2_000
IDLE_CHECK_INTERVAL_MS = 30_000
# Each millisecond of an exchange delays the next by this much, to spare a slow or hung drive.
_WAIT_PER_EXCHANGE_MS = 20
_BUSY_STATE_TIMEOUT_MS = 15 * 60_000  # Some programs do not report that a turn was interrupted.


class PresenceSync:
    """Paces the heartbeat exchanges of one watcher."""

    def __init__(self) -> None:
        self._next_exchange_ms = 0

    def step(self, peer: LocalPeer) -> int:
        """Write and read heartbeats if that is due. Call this also after each change in the home.

        Returns:
            The milliseconds until the next call is due.

        Raises:
            HomeError: The home cannot be used.
        """
        started_ms = peer.clock.monotonic_ms()
        if started_ms < self._next_exchange_ms:
            return self._next_exchange_ms - started_ms
        is_busy = _has_busy_session(peer)
        is_due = is_announcement_due(peer)
        if not is_busy and not is_due:
            return IDLE_CHECK_INTERVAL_MS
        if is_due:
            publish_presence(peer)
        if is_busy:
            with (
                get_batching(peer.share).snapshot(allow_cached=True),
                suppress(HumanNeededError, ShareError),  # The next tick reports the error.
            ):
                receive_only(peer.with_deadline(peer.clock.monotonic_ms() + SHARE_TIMEOUT_MS))
        finished_ms = peer.clock.monotonic_ms()
        wait_ms = min(_WAIT_PER_EXCHANGE_MS * (finished_ms - started_ms), REFRESH_INTERVAL_MS // 2)
        wait_ms = max(wait_ms, MIN_EXCHANGE_INTERVAL_MS)
        self._next_exchange_ms = finished_ms + wait_ms
        return wait_ms


def _has_busy_session(peer: LocalPeer) -> bool:
    now_ms = peer.clock.wall_ms()
    return any(
        session.state == "busy" and abs(now_ms - session.active_at) < _BUSY_STATE_TIMEOUT_MS
        for session in list_live_sessions(peer.home)
    )


def publish_presence(peer: LocalPeer) -> bool:
    """Write a heartbeat now if the sessions or tasks in the last one are out of date.

    The checks that keep a tick from writing a heartbeat apply here too (SESS-21).

    Returns:
        Whether the heartbeat is up to date. It is not if the peer is paused, the shared folder
        failed, or a running tick or the folder took longer than `SHARE_TIMEOUT_MS`.
    """
    if not has_urgent_presence(peer):
        return True
    return run_with_tick_lock(peer, publish_between_ticks)
