"""Decide which peers of a home a run of its job must tick, without loading the code of a tick."""

from __future__ import annotations

import os
from contextlib import closing, suppress

from peer.channels.stoppage import TOLD_FILE
from peer.home import marks
from peer.home.config.settings import load_settings
from peer.home.marks import compute_jitter_ms
from peer.home.schedule import Schedule
from peer.home.storage import open_home_in, state_keys
from peer.home.storage.paths import Identity
from peer.service.scheduling import service
from soma_protocol.errors import SomaError

MAX_LOG_BYTES = 1 << 20
RETAINED_BYTES = 1 << 19


def find_tick_delay_ms(folder: str, identity: Identity, now_ms: int) -> int | None:
    """Return how long the job waits before it ticks a peer, or None if it does not tick it.

    A tick that has failed or not ended is repeated by the next run. A damaged peer is due, so that
    its tick reports that.
    """
    is_scheduled = marks.has_mark(folder, marks.SCHEDULED)
    if not is_scheduled or service.read_service_status(folder).state == "syncing":
        return None
    with suppress(SomaError), closing(open_home_in(folder)) as home:
        settings = load_settings(folder, os.environ).schedule
        schedule = Schedule(settings.cron, settings.zone, offset_ms=0)
        last_ms = home.state.get(state_keys.TICK_STARTED_AT)
        has_failed = home.state.get(state_keys.LAST_TICK_RESULT) == "failed"
        ended_ms = max(map(home.state.get, (state_keys.LAST_TICK_AT, state_keys.TICK_ENDED_AT)))
        has_failed |= ended_ms < last_ms or os.path.exists(os.path.join(folder, TOLD_FILE))
        if last_ms and not has_failed and not schedule.is_due(last_ms, now_ms):
            return None
        return compute_jitter_ms(identity)
    return 0


def trim_log(home: str) -> None:
    """Truncate the job's log to its newest lines if it is too large, ignoring errors.

    The file is rewritten in place, so a scheduler that has it open keeps appending to it.
    """
    with suppress(OSError), open(os.path.join(home, service.LOG_FILE), "r+b") as file:
        if file.seek(0, os.SEEK_END) > MAX_LOG_BYTES:
            file.seek(-RETAINED_BYTES, os.SEEK_END)
            file.readline()  # Skip the partial first line.
            tail = file.read()
            file.seek(0)
            file.write(tail)
            file.truncate()
