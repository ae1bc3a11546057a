"""Reports a resident that hung on a frozen shared folder: once, then for each tick that it costs.

The slots that pass while a resident lives are told by its loop (`peer.daemon.loop`). Who
freezes is no longer in that loop: another thread has the last words, or the next one says it when
it starts.
"""

from __future__ import annotations

from peer.core.context import Context
from peer.daemon.due_ticks import was_tick_due
from peer.storage import outages
from peer.tick import runner


def record_hang(peer: Context, text: str) -> None:
    """The shared folder is frozen and this process ends itself at once; from whatever thread."""
    runner.record_hang(peer, text, _should_report_outage)


def record_killed_daemon(peer: Context, text: str) -> None:
    """The resident before this one was killed and could not say so."""
    if _should_report_outage(peer):
        runner.record_failed_tick(peer, "Silent", text)


def _should_report_outage(peer: Context) -> bool:
    """Whether no failed tick was told of this outage yet, or none since a slot came."""
    outage = outages.get_outage(peer.home.state)
    now = peer.clock.wall_ms()
    if outage is None or not outage.reported_ms:
        return True
    return was_tick_due(
        peer.settings.schedule.build_timetable(peer.address), outage.reported_ms, now
    )
