"""Delay scheduled ticks by a per-peer jitter, so that peers do not all sync at the same moment."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import closing, suppress

from peer.kernel.base.clock import SystemClock
from peer.kernel.base.config.settings import load_settings
from peer.kernel.base.push_turns import get_turn_wait_ms
from peer.kernel.base.schedule import Timetable
from peer.kernel.storage import open_home_in
from peer.kernel.storage.paths import Identity, is_git_url
from peer.service.scheduling.log import trim_log
from soma_protocol.errors import HomeError, UsageError


def prepare_scheduled_ticks(
    identities: Iterable[tuple[str, Identity]],
) -> list[tuple[int, str, Identity]]:
    """Trim each peer's scheduler log, and order the peers by the delay before their ticks.

    The delays (jitter) keep the peers from all using the shared folder at the same moment.

    Returns:
        The delay in milliseconds, the directory and the identity of each peer, earliest first.
    """
    entries = []
    for folder, identity in identities:
        trim_log(folder)
        entries.append((compute_jitter_ms(folder, identity), folder, identity))
    return sorted(entries, key=lambda entry: entry[0])


def compute_jitter_ms(folder: str, identity: Identity) -> int:
    """Return the delay that keeps a peer's scheduled ticks from coinciding with other peers'.

    It is 0 if the peer's settings are invalid; the tick reports that error.
    """
    try:
        schedule = load_settings(folder, os.environ).schedule
    except UsageError:
        return 0
    if schedule.spread_s and is_git_url(identity.share):
        with suppress(HomeError), closing(open_home_in(folder)) as home:
            if (wait_ms := get_turn_wait_ms(home, SystemClock().wall_ms())) is not None:
                return wait_ms
    timetable = Timetable(schedule.cron, schedule.zone, schedule.spread_s, identity.address)
    return timetable.jitter_ms()
