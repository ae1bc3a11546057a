"""When a peer ticks: cron, time zone, active hours, and the part of a minute that is its own.

Pure: what time it is, is an argument. Instants are ms since 1970, UTC. A slot is a local time that
cron names; it is beaten once. Where the clocks go back, and a local time comes twice, it is due at
the first of the two; where they go forward over it, at the first instant after the gap, once for
all slots in it. But where cron names every hour (`*`) it means time that passes: then the hour that
comes twice has its slots twice, and nobody is silent for it. croniter only counts in local times,
without a zone, and is imported only where a schedule is really asked for: it takes 50 ms.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from hashlib import sha256
from typing import NoReturn
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from soma_protocol import DAY_MS
from soma_protocol.records import record

DAY_MINUTES = 24 * 60
MAX_COMPLETED_LEAD = timedelta(days=1)
SEARCH_HORIZON = timedelta(days=8 * 366)  # 29 February may be eight years away
_SECOND = timedelta(seconds=1)
_find_random_field = re.compile(r"(?:^|[\s,])[rRhH](?:[\s,/(]|$)").search
_match_active_hours = re.compile(r"([01]\d|2[0-3]):([0-5]\d)-([01]\d|2[0-4]):([0-5]\d)\Z").match


@record
class Slot:
    """One beat: its local time as `2026-11-21T06:00`, and the instant at which it is due, ms."""

    local: str
    at_ms: int


@record
class Timetable:
    """The beats of one peer; `of` is its full address, from which its own delay is taken."""

    cron: str
    zone: str
    active_hours: str
    spread_s: int
    address: str

    def next_slot(self, after_ms: int, last_completed: str = "") -> Slot:
        """The first slot that is due after an instant and is not `done`, the newest one beaten.

        Local times are compared as texts, so a slot that comes twice is beaten once. A `done` of
        more than a day ahead was beaten under a wrong clock and counts for nothing. ValueError
        where no slot lies within the active hours.
        """
        where = load_zone(self.zone)
        if self._runs_every_hour:
            until = _slot_timestamp_ms(last_completed, where)
            begin_ms = until if after_ms < until <= after_ms + DAY_MS else after_ms
            return (
                self._find_slot_in_elapsed_time(begin_ms, where, forwards=True)
                or self._raise_never_due()
            )
        begin = _to_local_time(after_ms, where)
        beaten = _parse_slot(last_completed)
        if beaten is not None and begin < beaten <= begin + MAX_COMPLETED_LEAD:
            begin = beaten
        found = None
        for local_ in self._iter_local_slots(begin, forwards=True):
            slot = Slot(_format_slot(local_), _to_timestamp_ms(local_, where))
            if slot.at_ms > after_ms:
                if found is not None and slot.at_ms > found.at_ms:
                    break
                found = slot  # of several that fall into one gap, the last
        return found or self._raise_never_due()

    def _raise_never_due(self) -> NoReturn:
        raise ValueError(
            f"the schedule {self.cron} never comes due"
            + (f" within {self.active_hours}" if self.active_hours else "")
        )

    def last_slot(self, until_ms: int) -> Slot | None:
        """The newest slot that was due by an instant, for the one catch-up after a sleep."""
        where = load_zone(self.zone)
        if self._runs_every_hour:
            return self._find_slot_in_elapsed_time(until_ms, where, forwards=False)
        begin = _to_local_time(until_ms, where)
        if begin.fold:  # of the hour that comes twice, everything was due in its first pass
            begin += _utc_offset(begin, where, 0) - _utc_offset(begin, where, 1)
        for local_ in self._iter_local_slots(begin + _SECOND, forwards=False):
            at = _to_timestamp_ms(local_, where)
            if at <= until_ms:
                return Slot(_format_slot(local_), at)
        return None

    def latest_completed(self, until_ms: int, last_completed: str) -> str:
        """The newest slot that counts as beaten after a beat at an instant; "" where none was due.

        It never goes back, unless `done` was beaten under a wrong clock.
        """
        slot = self.last_slot(until_ms)
        beaten = _parse_slot(last_completed)
        if self._runs_every_hour:
            beaten_ms = _slot_timestamp_ms(last_completed, load_zone(self.zone))
            at_ms = slot.at_ms if slot else 0
            return (
                last_completed
                if at_ms <= beaten_ms <= until_ms + DAY_MS
                else slot.local
                if slot
                else ""
            )
        if (
            beaten is not None
            and beaten <= _to_local_time(until_ms, load_zone(self.zone)) + MAX_COMPLETED_LEAD
        ):
            return max(last_completed, slot.local if slot else "")
        return slot.local if slot else ""

    def announced_interval_ms(self, now_ms: int) -> int:
        """How long others may wait for the next beat, own delay included.

        The time until that, but no less than a period: who was woken just before a slot would
        else announce some seconds, and be suspected when the slot's beat takes longer than that.
        """
        delay = self.jitter_ms()
        coming = self.next_slot(now_ms - delay)
        period = self.next_slot(coming.at_ms).at_ms - coming.at_ms
        before = self.last_slot(now_ms - delay)
        if before is not None:
            period = min(period, coming.at_ms - before.at_ms)
        return max(coming.at_ms + delay - now_ms, period + delay)

    def jitter_ms(self) -> int:
        """How long this peer waits after each slot: a part of `spread_s` that is its own."""
        drawn = int.from_bytes(sha256(self.address.encode()).digest()[:8])
        return drawn % (self.spread_s * 1000 + 1)

    @property
    def _runs_every_hour(self) -> bool:
        return self.cron.split()[1] == "*"

    def _find_slot_in_elapsed_time(
        self, at_ms: int, time_zone: tzinfo | None, *, forwards: bool
    ) -> Slot | None:
        """The slot after an instant, or the newest by then, as if the clocks never changed.

        Where they do in between, it goes on from there by the new time.
        """
        at = at_ms // 1000 + (not forwards)
        local_ = _to_local_time(at_ms, time_zone) + (not forwards) * _SECOND
        while (found := next(self._iter_local_slots(local_, forwards=forwards), None)) is not None:
            due = at + round((found - local_).total_seconds())
            if _to_local_time(due * 1000, time_zone) == found:
                return Slot(
                    _format_slot(_to_local_time(due * 1000, time_zone), time_zone), due * 1000
                )
            change = _find_transition_s(min(at, due), max(at, due), time_zone)
            if forwards:
                at = change - 1
                local_ = _to_local_time(change * 1000, time_zone) - _SECOND
            else:
                at = change
                local_ = _to_local_time((change - 1) * 1000, time_zone) + _SECOND
        return None

    def _iter_local_slots(self, start: datetime, *, forwards: bool) -> Iterator[datetime]:
        """Local times after (or before) `begin` within the active hours, in this direction.

        They end after `SEARCH`, or where croniter finds no more.
        """
        from croniter import CroniterBadDateError, croniter

        span = parse_active_hours(self.active_hours)
        start = start.replace(tzinfo=None, fold=0)
        times = croniter(self.cron, start)
        step = times.get_next if forwards else times.get_prev
        local_ = start
        while abs(local_ - start) <= SEARCH_HORIZON:
            try:
                local_ = step(datetime)
            except CroniterBadDateError:
                return
            if span is None or _is_within_hours(local_, span):
                yield local_
            else:  # over the whole pause at once: cron may name every minute of it
                times.set_current(_skip_inactive_hours(local_, span, forwards), force=True)


def check_cron(text: str) -> None:
    """ValueError where a text is no schedule of five fields."""
    from croniter import croniter

    # croniter also knows R and H, which are drawn: a slot must be the same at each question.
    if len(text.split()) != 5 or _find_random_field(text) or not croniter.is_valid(text):
        raise ValueError("it is five fields such as 0 */6 * * *: minute hour day month weekday")


def check_hours(text: str) -> None:
    """ValueError where a text is no span of hours."""
    if text and parse_active_hours(text) is None:
        raise ValueError("it is a span such as 08:00-20:00, or 22:00-06:00 over midnight")


def check_zone(text: str) -> None:
    """ValueError where a text names no time zone."""
    try:
        load_zone(text)
    except (ZoneInfoNotFoundError, ValueError) as error:
        raise ValueError("no time zone is called so; try Europe/Berlin or UTC") from error


def parse_active_hours(text: str) -> tuple[int, int] | None:
    """The first minute of the day within a span of hours, and the first one after it."""
    found = _match_active_hours(text)
    if found is None:
        return None
    begin, end = (int(found[i]) * 60 + int(found[i + 1]) for i in (1, 3))
    return (begin, end) if begin != end and end <= DAY_MINUTES else None


def load_zone(name: str) -> tzinfo | None:
    """The time zone of a name; None: this machine's."""
    return ZoneInfo(name) if name else None


def _to_local_time(at_ms: int, time_zone: tzinfo | None) -> datetime:
    """An instant as a local time without a zone, to the second below; `fold` says which pass."""
    return datetime.fromtimestamp(at_ms // 1000, time_zone).replace(tzinfo=None)


def _utc_offset(local_time: datetime, time_zone: tzinfo | None, fold: int) -> timedelta:
    """How far a local time is ahead of UTC; in a gap: before it (0), or after it (1)."""
    aware = local_time.replace(tzinfo=time_zone, fold=fold)
    offset = aware.utcoffset() if time_zone is not None else aware.astimezone().utcoffset()
    assert offset is not None
    return offset


def _to_timestamp_ms(local_time: datetime, time_zone: tzinfo | None) -> int:
    """When a local time is, ms; of two the first; where there is none, when the gap ends."""
    at = _to_timestamp_s(local_time, time_zone, 0)
    if datetime.fromtimestamp(at, time_zone).replace(tzinfo=None, fold=0) == local_time:
        return at * 1000
    return (
        _find_transition_s(_to_timestamp_s(local_time, time_zone, 1), at, time_zone) * 1000
    )  # the gap lies between


def _find_transition_s(low_s: int, high_s: int, time_zone: tzinfo | None) -> int:
    """The first second after which the clocks go by the time of `high` and not of `low`."""
    before = _utc_offset_at(low_s, time_zone)
    while high_s - low_s > 1:
        middle = (low_s + high_s) // 2
        low_s, high_s = (
            (middle, high_s) if _utc_offset_at(middle, time_zone) == before else (low_s, middle)
        )
    return high_s


def _to_timestamp_s(local_time: datetime, time_zone: tzinfo | None, fold: int) -> int:
    return int(local_time.replace(tzinfo=time_zone, fold=fold).timestamp())


def _utc_offset_at(timestamp_s: int, time_zone: tzinfo | None) -> timedelta:
    """Local time less UTC at an instant."""
    return datetime.fromtimestamp(timestamp_s, time_zone).replace(
        tzinfo=None
    ) - datetime.fromtimestamp(timestamp_s, UTC).replace(tzinfo=None)


def _format_slot(local_time: datetime, time_zone: tzinfo | None = None) -> str:
    """A local time; one that comes again has its offset, to be told from the first."""
    said = local_time.isoformat(timespec="minutes")
    if not local_time.fold:
        return said
    minutes = round(_utc_offset(local_time, time_zone, 1).total_seconds()) // 60
    return f"{said}{'-' if minutes < 0 else '+'}{abs(minutes) // 60:02}:{abs(minutes) % 60:02}"


def _parse_slot(text: str) -> datetime | None:
    """A local time without its zone."""
    try:
        return datetime.fromisoformat(text).replace(tzinfo=None) if text else None
    except ValueError:
        return None


def _slot_timestamp_ms(text: str, time_zone: tzinfo | None) -> int:
    """When a slot was due; 0 where none is named."""
    local_ = _parse_slot(text)
    if local_ is None:
        return 0
    again = datetime.fromisoformat(text)
    return (
        _to_timestamp_ms(local_, time_zone)
        if again.tzinfo is None
        else int(again.timestamp()) * 1000
    )


def _is_within_hours(local_time: datetime, span: tuple[int, int]) -> bool:
    minute = local_time.hour * 60 + local_time.minute
    begin, end = span
    return begin <= minute < end if begin < end else minute >= begin or minute < end


def _skip_inactive_hours(local_time: datetime, span: tuple[int, int], forwards: bool) -> datetime:
    """From a local time outside a span: the second before it begins, or the minute it ended."""
    midnight = local_time.replace(hour=0, minute=0, second=0)
    if forwards:
        edge = midnight + timedelta(minutes=span[0]) - _SECOND
        return edge if edge >= local_time else edge + timedelta(days=1)
    edge = midnight + timedelta(minutes=span[1])
    return edge if edge <= local_time else edge - timedelta(days=1)
