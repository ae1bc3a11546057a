"""Each scheduled time is due exactly once, in every time zone and across clock changes.

The reference implementation visits every minute of several days and does no time zone arithmetic.
"""

from __future__ import annotations

import time
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from itertools import pairwise, product
from zoneinfo import ZoneInfo

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from peer.home.schedule import Schedule, describe_schedule, parse_schedule
from soma_protocol.errors import UsageError
from soma_protocol.failure_detector import classify_phi, compute_phi
from tests.support.strategies import scaled_examples

ZONES = (
    "Europe/Berlin",
    "Australia/Lord_Howe",  # daylight saving time of 30 minutes
    "America/New_York",
    "Africa/Casablanca",  # four changes in some years
    "Asia/Kathmandu",  # +05:45
    "Pacific/Apia",
    "UTC",
)
MINUTE = 60_000
HOUR = 3_600_000
DAY = 86_400_000
DAYS = 2


def to_ms(moment: datetime) -> int:
    return int(moment.timestamp()) * 1000


def local_ms(text: str, zone: str) -> int:
    """Convert a local time to Unix milliseconds, taking the first if it is ambiguous."""
    return to_ms(datetime.fromisoformat(text).replace(tzinfo=ZoneInfo(zone)))


@lru_cache
def find_offset_changes(zone: str) -> list[int]:
    """Return the hours from 2011 to 2030 in which the zone's UTC offset changes, in Unix ms."""
    begin = to_ms(datetime(2011, 1, 1, tzinfo=UTC))
    zone_info = ZoneInfo(zone)
    days = range(begin, begin + 20 * 366 * DAY, DAY)

    def utc_offset(instant: int) -> timedelta | None:
        return datetime.fromtimestamp(instant // 1000, zone_info).utcoffset()

    return [
        hour
        for day, after in pairwise(days)
        if utc_offset(day) != utc_offset(after)
        for hour in range(day, after, HOUR)
        if utc_offset(hour) != utc_offset(hour + HOUR)
    ]


def int_sets(low: int, high: int) -> st.SearchStrategy[frozenset[int]]:
    return st.frozensets(st.integers(low, high), min_size=1, max_size=5)


@st.composite
def timetables(draw: st.DrawFn) -> tuple[Schedule, frozenset[int], frozenset[int], int]:
    """Generate a timetable, its minutes and hours, and a start that is often near a DST change."""
    zone = draw(st.sampled_from(ZONES))
    minutes = draw(int_sets(0, 59))
    hours = draw(int_sets(0, 23))
    if draw(st.booleans()):
        hours = frozenset(range(0, 24, 2))
    minutes = draw(st.sampled_from([minutes, frozenset({0}), frozenset(range(0, 60, 15))]))
    cron = f"{','.join(map(str, sorted(minutes)))} {','.join(map(str, sorted(hours)))} * * *"
    begin = to_ms(datetime(2026, draw(st.integers(1, 12)), draw(st.integers(1, 28)), tzinfo=UTC))
    near_change = bool(find_offset_changes(zone)) and draw(
        st.sampled_from([True, True, True, False])
    )
    if near_change:
        begin = draw(st.sampled_from(find_offset_changes(zone))) - draw(st.integers(0, 40)) * HOUR
    return Schedule(cron, zone), minutes, hours, begin


def list_times(schedule: Schedule, begin: int, end: int) -> list[int]:
    times = [begin]
    while (due_ms := schedule.next_ms(times[-1])) <= end:
        times.append(due_ms)
    return times[1:]


@pytest.mark.integration
@settings(max_examples=scaled_examples(25))
@given(timetables())
def test_each_local_time_is_due_once_at_its_first_occurrence(
    case: tuple[Schedule, frozenset[int], frozenset[int], int],
) -> None:
    """A skipped local time adds one run within the hour after the change."""
    schedule, minutes, hours, begin = case
    expected = []
    for instant in range(begin + MINUTE, begin + DAYS * DAY + 1, MINUTE):
        local = datetime.fromtimestamp(instant // 1000, ZoneInfo(schedule.zone))
        if local.minute in minutes and local.hour in hours and not local.fold:
            expected.append(instant)
    actual = set(list_times(schedule, begin, begin + DAYS * DAY))
    changes = find_offset_changes(schedule.zone)

    def is_regular(instant: int) -> bool:
        return not any(change <= instant < change + 2 * HOUR for change in changes)

    assume(schedule.zone != "Pacific/Apia")  # It has skipped a whole day.
    assert {*filter(is_regular, actual)} == {*filter(is_regular, expected)}


@pytest.mark.integration
@settings(max_examples=scaled_examples(25))
@given(st.sampled_from(["Europe/Berlin", "America/New_York"]), st.sampled_from([7, 50]), st.data())
def test_hourly_schedule_follows_elapsed_time(zone: str, minute: int, data: st.DataObject) -> None:
    begin = data.draw(st.sampled_from(find_offset_changes(zone))) - 5 * HOUR
    times = list_times(Schedule(f"{minute} * * * *", zone), begin, begin + DAY)
    assert times == list(range(begin + minute * MINUTE, begin + DAY, HOUR))


@pytest.mark.parametrize("day", ["2026-10-25", "2026-03-29"])
def test_daily_run_during_a_daylight_saving_change_happens_once(day: str) -> None:
    begin = local_ms(f"{day}T00:00", "Europe/London")
    assert len(list_times(Schedule("30 1 * * *", "Europe/London"), begin, begin + 20 * HOUR)) == 1


def test_system_time_zone_is_used_when_none_is_configured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "Europe/Berlin")
    time.tzset()
    try:
        for change, cron in product(("10-25", "03-29"), ("*/20 * * * *", "30 2,3 * * *")):
            begin = local_ms(f"2026-{change}T00:30", "Europe/Berlin")
            named = list_times(Schedule(cron, "Europe/Berlin"), begin, begin + 5 * HOUR)
            assert list_times(Schedule(cron), begin, begin + 5 * HOUR) == named
    finally:
        monkeypatch.undo()
        time.tzset()


def test_one_run_catches_up_and_a_run_in_the_future_blocks_nothing() -> None:
    schedule = Schedule("0 * * * *", "UTC")
    now = local_ms("2026-11-21T09:30", "UTC")
    assert schedule.is_due(now - DAY, now)
    assert not schedule.is_due(now - 20 * MINUTE, now)
    assert schedule.is_due(now + DAY, now)


def test_interval_counts_from_the_last_run_unless_it_has_an_offset() -> None:
    assert Schedule("5m").next_ms(MINUTE) == 6 * MINUTE
    assert Schedule("5m", offset_ms=7).next_ms(MINUTE) == 5 * MINUTE + 7
    assert [describe_schedule(text) for text in ("5m", "1h")] == ["every 5 minutes", "every hour"]


@pytest.mark.integration
@settings(max_examples=scaled_examples(25))
@given(timetables(), st.integers(0, 2 * DAY), st.sampled_from([1, 5 * MINUTE]))
def test_peer_that_ticks_on_schedule_is_considered_alive(
    case: tuple[Schedule, frozenset[int], frozenset[int], int], offset_ms: int, step_ms: int
) -> None:
    """HEALTH-2: the announced interval lasts until the job's first run that is due."""
    schedule, _, _, begin = case
    now = begin + offset_ms
    announced = schedule.compute_max_wait_ms(now, step_ms)
    heartbeat_ms = -(-schedule.next_ms(now) // step_ms) * step_ms
    assert announced >= heartbeat_ms - now
    assert classify_phi(compute_phi(heartbeat_ms + 5_000 - now, announced, 1)) == "alive"


def test_announced_time_until_next_heartbeat_includes_the_schedules_inactive_hours() -> None:
    schedule = Schedule("0 8-19 * * *", "UTC")
    for local, hours in (("12:00", 1), ("12:59", 1), ("18:00", 1), ("19:00", 13), ("07:59", 1)):
        assert schedule.compute_max_wait_ms(local_ms(f"2026-11-21T{local}", "UTC")) == hours * HOUR


@pytest.mark.parametrize(
    "text",
    ["R * * * *", "0 1,R * * *", "H/5 * * * *", "0 0 30 2 *", "* * * * * *", "5", "", "a b c d e"],
)
def test_schedule_that_is_random_or_never_runs_is_rejected(text: str) -> None:
    with pytest.raises(UsageError):
        parse_schedule(text)


@pytest.mark.parametrize("text", ["0 9 * mar fri", "*/5 8-20 * * thu,fri", "0 0 L * *", "7m"])
def test_names_the_last_day_of_a_month_and_any_interval_are_accepted(text: str) -> None:
    assert parse_schedule(f" {text} ") == text


@pytest.mark.parametrize(
    ("cron", "parts"),
    [
        ("0 8 * * *", ["08:00"]),
        ("30 9,17 * * 7,mon", ["09:30", "17:30", "Sun", "Mon"]),
        ("0 8 15 * *", ["08:00", "15"]),
        *(
            (cron, [cron])
            for cron in ("*/5 * * * *", "0 8 1 2 *", "0 8 1 * 1", "0 8 L * *", "0 8 * * 1#2")
        ),
    ],
)
def test_cron_is_described_completely_or_else_quoted(cron: str, parts: list[str]) -> None:
    assert all(part in describe_schedule(cron) for part in parts)
