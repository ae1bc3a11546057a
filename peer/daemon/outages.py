"""Reports a resident that hung on a frozen shared folder: once, then for each tick that it costs.

The slots that pass while a resident lives are told by its loop (`peer.daemon.resident`). Who
freezes is no longer in that loop: another thread has the last words, or the next one says it when
it starts.
"""

from __future__ import annotations

from peer.core.context import Context
from peer.daemon.slots import came_since
from peer.storage import outages
from peer.tick import monitored


def last_words(peer: Context, text: str) -> None:
    """The shared folder is frozen and this process ends itself at once; from whatever thread."""
    monitored.note_frozen(peer, text, _is_news)


def note_death(peer: Context, text: str) -> None:
    """The resident before this one was killed and could not say so."""
    if _is_news(peer):
        monitored.note_failed(peer, "Silent", text)


def _is_news(peer: Context) -> bool:
    """Whether no failed tick was told of this outage yet, or none since a slot came."""
    outage, now = outages.current(peer.home.state), peer.clock.wall_ms()
    if outage is None or not outage.told_ms:
        return True
    return came_since(peer.settings.schedule.timetable(peer.address), outage.told_ms, now)
