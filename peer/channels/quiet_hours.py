"""Decide whether the user's quiet hours apply. Those of any of their machines apply on all."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo

from peer.channels.wire import MINUTES_PER_DAY, QuietHours
from peer.home.config.channel_settings import NOTIFY, parse_quiet_hours
from peer.home.config.settings import Settings
from peer.home.schedule import load_zone

_MINUTE_MS = 60_000


def read_quiet_hours(settings: Settings, now_ms: int) -> QuietHours | None:
    """Return the quiet hours in the settings, if any, with this machine's present time zone."""
    if not (text := settings[NOTIFY].quiet_hours):
        return None
    zone = settings.schedule.zone
    offset = datetime.fromtimestamp(now_ms // 1000, UTC).astimezone(load_zone(zone)).utcoffset()
    offset_minutes = (offset or timedelta()) // timedelta(minutes=1) % MINUTES_PER_DAY
    return QuietHours(*parse_quiet_hours(text), zone, offset_minutes)


def find_quiet_end_ms(periods: Sequence[QuietHours], now_ms: int) -> int:
    """Return the Unix time at which the quiet hours end, or 0 if they do not apply now."""
    minutes = max((_count_minutes_left(period, now_ms) for period in periods), default=0)
    return minutes and (now_ms // _MINUTE_MS + minutes) * _MINUTE_MS


def _count_minutes_left(period: QuietHours, now_ms: int) -> int:
    now = datetime.fromtimestamp(now_ms // 1000, _load_zone(period))
    elapsed = (now.hour * 60 + now.minute - period.start_minute) % MINUTES_PER_DAY
    return max((period.end_minute - period.start_minute) % MINUTES_PER_DAY - elapsed, 0)


def _load_zone(period: QuietHours) -> tzinfo:
    try:
        return ZoneInfo(period.zone)
    except KeyError, OSError, ValueError:  # It has no name, or one that this system lacks.
        return timezone(timedelta(minutes=period.offset_minutes))
