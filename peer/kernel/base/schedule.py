"""Compute a peer's tick times from a cron expression, time zone and jitter.

The functions are pure: the current time is an argument, in milliseconds since the Unix epoch. A
*slot* is a local time that the cron expression selects, and each slot runs once.

When daylight saving time repeats a local time, the slot is due at the first occurrence. When it
skips local times, all slots in the gap are due once, at the first instant after it. An expression
whose hour field is `*` follows elapsed time instead: the repeated hour has its slots twice, so the
peer does not miss heartbeats for an hour.

croniter is used only on naive local times. It takes 50 ms to import, so it is imported on demand.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from hashlib import sha256
from typing import NoReturn

from soma_protocol import DAY_MS
from soma_protocol.records import record

MAX_COMPLETED_LEAD = timedelta(days=1)
SEARCH_HORIZON = timedelta(days=8 * 366)  # The next 29 February can be eight years away.
_SECOND = timedelta(seconds=1)
_find_random_field = re.compile(r"(?:^|[\s,])[rRhH](?:[\s,/(]|$)").search


@record
class Slot:
    """One scheduled tick.

    Attributes:
        local: Its local time, such as `2026-11-21T06:00`.
        at_ms: The time at which it is due, in milliseconds since the Unix epoch.
    """

    local: str
    at_ms: int


@record
class Timetable:
    """The tick schedule of one peer.

    Attributes:
        cron: A five-field cron expression.
        zone: An IANA time zone name, or "" for the machine's time zone.
        spread_s: The maximum jitter that is added to each slot.
        address: The peer's full address, which determines its jitter.
    """

    cron: str
    zone: str
    spread_s: int
    address: str

    def next_slot(self, after_ms: int, last_completed: str = "") -> Slot:
        """Return the first scheduled tick after `after_ms` that has not already run.

        Args:
            after_ms: The time to search from.
            last_completed: The local time of the last slot that ran, so that a repeated local time
                runs only once. It is ignored if it is more than a day ahead, which indicates a
                wrong clock.

        Raises:
            ValueError: The expression selects no date.
        """
        time_zone = load_zone(self.zone)
        if self._runs_every_hour:
            completed_ms = _slot_timestamp_ms(last_completed, time_zone)
            start_ms = completed_ms if after_ms < completed_ms <= after_ms + DAY_MS else after_ms
            return (
                self._find_slot_in_elapsed_time(start_ms, time_zone, forwards=True)
                or self._raise_never_due()
            )
        start = _to_local_time(after_ms, time_zone)
        completed = _parse_slot(last_completed)
        if completed is not None and start < completed <= start + MAX_COMPLETED_LEAD:
            start = completed
        next_due = None
        for local_time in self._iter_local_slots(start, forwards=True):
            slot = Slot(_format_slot(local_time), _to_timestamp_ms(local_time, time_zone))
            if slot.at_ms > after_ms:
                if next_due is not None and slot.at_ms > next_due.at_ms:
                    break
                next_due = slot  # Of several slots in one daylight saving gap, keep the last.
        return next_due or self._raise_never_due()

    def _raise_never_due(self) -> NoReturn:
        raise ValueError(f"the schedule {self.cron} never runs")

    def last_slot(self, until_ms: int) -> Slot | None:
        """Return the latest scheduled tick due by `until_ms`, used to catch up after a sleep."""
        time_zone = load_zone(self.zone)
        if self._runs_every_hour:
            return self._find_slot_in_elapsed_time(until_ms, time_zone, forwards=False)
        start = _to_local_time(until_ms, time_zone)
        if start.fold:  # All slots of a repeated hour were due during its first occurrence.
            start += _utc_offset(start, time_zone, 0) - _utc_offset(start, time_zone, 1)
        for local_time in self._iter_local_slots(start + _SECOND, forwards=False):
            due_ms = _to_timestamp_ms(local_time, time_zone)
            if due_ms <= until_ms:
                return Slot(_format_slot(local_time), due_ms)
        return None

    def latest_completed(self, until_ms: int, last_completed: str) -> str:
        """Return the local time of the last scheduled tick (slot) that a tick at `until_ms` covers.

        The result is "" if no slot was due. It never precedes `last_completed`, unless that was
        recorded under a wrong clock.
        """
        slot = self.last_slot(until_ms)
        completed = _parse_slot(last_completed)
        latest = slot.local if slot else ""
        if self._runs_every_hour:
            completed_ms = _slot_timestamp_ms(last_completed, load_zone(self.zone))
            at_ms = slot.at_ms if slot else 0
            return last_completed if at_ms <= completed_ms <= until_ms + DAY_MS else latest
        if (
            completed is not None
            and completed <= _to_local_time(until_ms, load_zone(self.zone)) + MAX_COMPLETED_LEAD
        ):
            return max(last_completed, latest)
        return latest

    def announced_interval_ms(self, now_ms: int) -> int:
        """Return how long other peers should expect to wait for the next heartbeat.

        This is the time until the next tick, including jitter, but at least one period. Otherwise a
        peer that ticks just before a slot would announce a few seconds, and be suspected of failure
        if the slot's tick takes longer.
        """
        jitter_ms = self.jitter_ms()
        upcoming = self.next_slot(now_ms - jitter_ms)
        period_ms = self.next_slot(upcoming.at_ms).at_ms - upcoming.at_ms
        previous = self.last_slot(now_ms - jitter_ms)
        if previous is not None:
            period_ms = min(period_ms, upcoming.at_ms - previous.at_ms)
        return max(upcoming.at_ms + jitter_ms - now_ms, period_ms + jitter_ms)

    def jitter_ms(self) -> int:
        """Return this peer's fixed delay of each scheduled tick, from a hash of its address."""
        address_hash = int.from_bytes(sha256(self.address.encode()).digest()[:8])
        return address_hash % (self.spread_s * 1000 + 1)

    @property
    def _runs_every_hour(self) -> bool:
        return self.cron.split()[1] == "*"

    def _find_slot_in_elapsed_time(
        self, at_ms: int, time_zone: tzinfo | None, *, forwards: bool
    ) -> Slot | None:
        """Return the next or previous slot of an hourly schedule, counted in elapsed time.

        If the UTC offset changes on the way, the search continues from there with the new offset.
        """
        start_s = at_ms // 1000 + (not forwards)
        start_local = _to_local_time(at_ms, time_zone) + (not forwards) * _SECOND
        while (
            slot_local := next(self._iter_local_slots(start_local, forwards=forwards), None)
        ) is not None:
            due_s = start_s + round((slot_local - start_local).total_seconds())
            if _to_local_time(due_s * 1000, time_zone) == slot_local:
                return Slot(
                    _format_slot(_to_local_time(due_s * 1000, time_zone), time_zone), due_s * 1000
                )
            transition_s = _find_transition_s(min(start_s, due_s), max(start_s, due_s), time_zone)
            if forwards:
                start_s = transition_s - 1
                start_local = _to_local_time(transition_s * 1000, time_zone) - _SECOND
            else:
                start_s = transition_s
                start_local = _to_local_time((transition_s - 1) * 1000, time_zone) + _SECOND
        return None

    def _iter_local_slots(self, start: datetime, *, forwards: bool) -> Iterator[datetime]:
        """Yield the local slot times, forwards or backwards from `start`.

        The search ends after `SEARCH_HORIZON`, or when croniter finds no further time.
        """
        from croniter import CroniterBadDateError, croniter

        start = start.replace(tzinfo=None, fold=0)
        cron_times = croniter(self.cron, start)
        step = cron_times.get_next if forwards else cron_times.get_prev
        local_time = start
        while abs(local_time - start) <= SEARCH_HORIZON:
            try:
                local_time = step(datetime)
            except CroniterBadDateError:
                return
            yield local_time


def check_cron(text: str) -> None:
    """Raise ValueError unless the text is a valid five-field cron expression."""
    from croniter import croniter

    # croniter also accepts R (random) and H (hashed), but slots must be reproducible.
    if len(text.split()) != 5 or _find_random_field(text) or not croniter.is_valid(text):
        raise ValueError(
            "use five cron fields (minute hour day month weekday), such as 0 */6 * * *"
        )


def check_zone(text: str) -> None:
    """Raise ValueError unless the text is empty or the name of a time zone."""
    from zoneinfo import ZoneInfoNotFoundError

    try:
        load_zone(text)
    except (ZoneInfoNotFoundError, ValueError) as error:
        raise ValueError("unknown time zone; use a name such as Europe/Berlin or UTC") from error


def load_zone(name: str) -> tzinfo | None:
    """Return the named time zone, or None, meaning the machine's zone, if the name is empty."""
    from zoneinfo import ZoneInfo

    return ZoneInfo(name) if name else None


def _to_local_time(at_ms: int, time_zone: tzinfo | None) -> datetime:
    """Convert a timestamp to a naive local time in whole seconds, with `fold` set."""
    return datetime.fromtimestamp(at_ms // 1000, time_zone).replace(tzinfo=None)


def _utc_offset(local_time: datetime, time_zone: tzinfo | None, fold: int) -> timedelta:
    """Return the UTC offset of a local time; `fold` selects the side of a transition."""
    aware = local_time.replace(tzinfo=time_zone, fold=fold)
    offset = aware.utcoffset() if time_zone is not None else aware.astimezone().utcoffset()
    assert offset is not None
    return offset


def _to_timestamp_ms(local_time: datetime, time_zone: tzinfo | None) -> int:
    """Convert a local time, using the first of two occurrences or the end of a gap."""
    timestamp_s = _to_timestamp_s(local_time, time_zone, 0)
    if datetime.fromtimestamp(timestamp_s, time_zone).replace(tzinfo=None, fold=0) == local_time:
        return timestamp_s * 1000
    # The local time was skipped, and the transition lies between its two interpretations.
    return (
        _find_transition_s(_to_timestamp_s(local_time, time_zone, 1), timestamp_s, time_zone) * 1000
    )


def _find_transition_s(low_s: int, high_s: int, time_zone: tzinfo | None) -> int:
    """Find by bisection the first second after `low_s` that has a different UTC offset."""
    old_offset = _utc_offset_at(low_s, time_zone)
    while high_s - low_s > 1:
        middle = (low_s + high_s) // 2
        if _utc_offset_at(middle, time_zone) == old_offset:
            low_s = middle
        else:
            high_s = middle
    return high_s


def _to_timestamp_s(local_time: datetime, time_zone: tzinfo | None, fold: int) -> int:
    return int(local_time.replace(tzinfo=time_zone, fold=fold).timestamp())


def _utc_offset_at(timestamp_s: int, time_zone: tzinfo | None) -> timedelta:
    """Return the UTC offset at a timestamp."""
    local_time = datetime.fromtimestamp(timestamp_s, time_zone).replace(tzinfo=None)
    return local_time - datetime.fromtimestamp(timestamp_s, UTC).replace(tzinfo=None)


def _format_slot(local_time: datetime, time_zone: tzinfo | None = None) -> str:
    """Format a slot's local time, adding the UTC offset to the second of two occurrences."""
    text = local_time.isoformat(timespec="minutes")
    if not local_time.fold:
        return text
    minutes = round(_utc_offset(local_time, time_zone, 1).total_seconds()) // 60
    return f"{text}{'-' if minutes < 0 else '+'}{abs(minutes) // 60:02}:{abs(minutes) % 60:02}"


def _parse_slot(text: str) -> datetime | None:
    """Parse a slot into a naive local time, or return None if it is empty or invalid."""
    try:
        return datetime.fromisoformat(text).replace(tzinfo=None) if text else None
    except ValueError:
        return None


def _slot_timestamp_ms(text: str, time_zone: tzinfo | None) -> int:
    """Return the time at which a formatted slot was due, or 0 if it is empty or invalid."""
    local_time = _parse_slot(text)
    if local_time is None:
        return 0
    with_offset = datetime.fromisoformat(text)
    return (
        _to_timestamp_ms(local_time, time_zone)
        if with_offset.tzinfo is None
        else int(with_offset.timestamp()) * 1000
    )
