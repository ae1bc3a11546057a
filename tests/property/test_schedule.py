"""Each timetable slot runs exactly once, in every time zone and across clock changes.

The reference implementation visits every minute of several days and does no time zone arithmetic.
"""

from __future__ import annotations

import re
import time
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest
from hypothesis import assume, example, given, settings
from hypothesis import strategies as st

from peer.kernel.base.schedule import Slot, Timetable, check_cron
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
def timetables(draw: st.DrawFn) -> tuple[Timetable, frozenset[int], frozenset[int], int]:
    """Generate a timetable, its minutes and hours, and a start that is often near a DST change."""
    zone = draw(st.sampled_from(ZONES))
    minutes = draw(int_sets(0, 59))
    hours = draw(int_sets(0, 23))
    if draw(st.booleans()):
        hours = frozenset(range(24))
    minutes = draw(st.sampled_from([minutes, frozenset({0}), frozenset(range(0, 60, 15))]))
    cron = f"{','.join(map(str, sorted(minutes)))} {','.join(map(str, sorted(hours)))} * * *"
    begin = to_ms(datetime(2026, draw(st.integers(1, 12)), draw(st.integers(1, 28)), tzinfo=UTC))
    near_change = find_offset_changes(zone) and draw(st.sampled_from([True, True, True, False]))
    if near_change:
        begin = draw(st.sampled_from(find_offset_changes(zone))) - draw(st.integers(0, 40)) * HOUR
    return Timetable(cron, zone, 60, "core@lab"), minutes, hours, begin


def list_slots_by_brute_force(
    table: Timetable, minutes: frozenset[int], hours: frozenset[int], begin: int
) -> list[Slot]:
    """Return the slots after `begin` by checking every minute."""
    zone_info = ZoneInfo(table.zone)
    first_instant: dict[datetime, int] = {}
    for instant in range(begin - 2 * DAY, begin + (DAYS + 2) * DAY, MINUTE):
        local = datetime.fromtimestamp(instant // 1000, zone_info).replace(tzinfo=None, fold=0)
        first_instant.setdefault(local, instant)
    slots: dict[int, str] = {}
    due = None
    earliest = min(first_instant)
    for n in reversed(range((DAYS + 3) * 24 * 60)):
        local = earliest + timedelta(minutes=n)
        due = first_instant.get(local, due)  # A skipped local time maps to the next one.
        if due is not None and local.minute in minutes and local.hour in hours:
            slots.setdefault(due, local.isoformat(timespec="minutes"))
    return [Slot(slots[due], due) for due in sorted(slots) if begin < due <= begin + DAYS * DAY]


@pytest.mark.integration
@settings(max_examples=scaled_examples(25))
@given(timetables())
def test_each_scheduled_run_occurs_exactly_once_at_its_due_time(
    case: tuple[Timetable, frozenset[int], frozenset[int], int],
) -> None:
    """RUN-1: this includes local times that a DST change repeats or skips."""
    table, minutes, hours, begin = case
    expected = list_slots_by_brute_force(table, minutes, hours, begin)
    assume(expected)
    now = begin
    done = ""
    actual = list[Slot]()
    while (slot := table.next_slot(now, done)).at_ms <= begin + DAYS * DAY:
        actual.append(slot)
        assert table.last_slot(slot.at_ms) == slot
        assert (table.last_slot(slot.at_ms + 59_999) or slot).at_ms >= slot.at_ms
        now = slot.at_ms
        done = slot.local
    assert actual == expected
    assert [slot.local for slot in actual] == sorted({slot.local for slot in actual})


@pytest.mark.integration
@settings(max_examples=scaled_examples(25))
@given(timetables(), st.integers(DAY, DAYS * DAY))
def test_missed_scheduled_runs_are_caught_up_with_a_single_run(
    case: tuple[Timetable, frozenset[int], frozenset[int], int], asleep: int
) -> None:
    """RUN-1."""
    table, minutes, hours, begin = case
    missed = [
        s
        for s in list_slots_by_brute_force(table, minutes, hours, begin)
        if s.at_ms <= begin + asleep
    ]
    assume(missed)
    now = begin + asleep
    assert table.last_slot(now) == missed[-1]
    done = table.latest_completed(now, "")
    assert done == missed[-1].local
    assert table.next_slot(now, done).at_ms > now


@settings(max_examples=scaled_examples(25))
@given(timetables(), st.integers(0, DAYS * DAY), st.integers(0, 20 * HOUR))
def test_clock_going_back_does_not_repeat_a_scheduled_run(
    case: tuple[Timetable, frozenset[int], frozenset[int], int], offset_ms: int, back: int
) -> None:
    """RUN-1."""
    table, _, _, begin = case
    done = table.latest_completed(begin + offset_ms, "")
    assume(done)
    now = begin + offset_ms - back
    assert table.latest_completed(now, done) == done
    assert table.next_slot(now, done).local > done


@pytest.mark.integration
@settings(max_examples=scaled_examples(25))
@given(st.sampled_from(ZONES), st.sampled_from(["*/15", "7", "0,50"]), st.data())
def test_hourly_schedule_also_runs_in_repeated_dst_hour(
    zone: str, minutes: str, data: st.DataObject
) -> None:
    """RUN-1."""
    table = Timetable(f"{minutes} * * * *", zone, 0, "core@lab")
    zone_info = ZoneInfo(zone)
    changes = find_offset_changes(zone) or [local_ms("2026-11-21T00:00", zone)]
    begin = data.draw(st.sampled_from(changes)) - data.draw(st.integers(0, 20)) * HOUR
    cron_minutes = {"*/15": {0, 15, 30, 45}, "7": {7}, "0,50": {0, 50}}[minutes]
    expected = []
    for instant in range(begin + MINUTE, begin + DAY, MINUTE):
        local = datetime.fromtimestamp(instant // 1000, zone_info)
        if local.minute in cron_minutes:
            expected.append(instant)
    now = begin
    done = ""
    actual = list[int]()
    while (slot := table.next_slot(now, done)).at_ms < begin + DAY:
        actual.append(slot.at_ms)
        assert table.last_slot(slot.at_ms) == table.last_slot(slot.at_ms + 59_999) == slot
        assert table.latest_completed(slot.at_ms, done) == slot.local
        assert table.latest_completed(slot.at_ms - HOUR, slot.local) == slot.local
        assert table.next_slot(slot.at_ms - HOUR, slot.local).at_ms > slot.at_ms, (
            "a slot was repeated after the clock went back"
        )
        now = slot.at_ms
        done = slot.local
    assert actual == expected


def test_run_recorded_under_far_future_clock_does_not_block_the_schedule() -> None:
    """RUN-1."""
    table = Timetable("0 * * * *", "UTC", 0, "core@lab")
    now = local_ms("2026-11-21T09:30", "UTC")
    assert table.next_slot(now, "2027-11-21T09:00").local == "2026-11-21T10:00"
    assert table.latest_completed(now, "2027-11-21T09:00") == "2026-11-21T09:00"
    assert table.next_slot(now, "no time at all").local == "2026-11-21T10:00"


def test_daily_run_scheduled_during_daylight_saving_change_happens_once() -> None:
    """RUN-1."""
    table = Timetable("30 1 * * *", "Europe/London", 0, "core@lab")
    autumn = table.next_slot(local_ms("2026-10-25T00:00", "Europe/London"))
    assert autumn == Slot("2026-10-25T01:30", to_ms(datetime(2026, 10, 25, 0, 30, tzinfo=UTC)))
    assert table.next_slot(autumn.at_ms).local == "2026-10-26T01:30"
    spring = table.next_slot(local_ms("2026-03-29T00:00", "Europe/London"))
    assert spring == Slot("2026-03-29T01:30", to_ms(datetime(2026, 3, 29, 1, 0, tzinfo=UTC)))
    assert table.next_slot(spring.at_ms).local == "2026-03-30T01:30"


def test_system_time_zone_is_used_when_none_is_configured(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """RUN-1."""
    monkeypatch.setenv("TZ", "Europe/Berlin")
    time.tzset()
    try:
        default = Timetable("*/20 * * * *", "", 0, "core@lab")
        named = Timetable("*/20 * * * *", "Europe/Berlin", 0, "core@lab")
        for change in ("2026-10-25T00:30", "2026-03-29T00:30"):
            now = local_ms(change, "Europe/Berlin")
            for _ in range(15):
                assert default.next_slot(now) == named.next_slot(now)
                now = default.next_slot(now).at_ms
                assert default.last_slot(now) == named.last_slot(now)
    finally:
        monkeypatch.undo()
        time.tzset()


@pytest.mark.integration
def test_schedule_with_impossible_date_has_no_run_times() -> None:
    for cron in ("0 0 30 2 *", "0 0 31 4 *"):
        table = Timetable(cron, "UTC", 0, "core@lab")
        with pytest.raises(ValueError, match=re.escape(cron)):
            table.next_slot(0)
        assert table.last_slot(local_ms("2026-11-21T09:30", "UTC")) is None
        assert table.latest_completed(local_ms("2026-11-21T09:30", "UTC"), "") == ""


@pytest.mark.integration
@settings(max_examples=scaled_examples(25))
@given(timetables(), st.integers(0, 2 * DAY))
@example((Timetable("0 8-19 * * *", "UTC", 60, "core@lab"), *[frozenset({0})] * 2, 0), 1)
def test_peer_that_ticks_on_schedule_is_considered_alive(
    case: tuple[Timetable, frozenset[int], frozenset[int], int], offset_ms: int
) -> None:
    """RUN-2, HEALTH-2: the announced interval lasts until the next slot, whenever the tick ran.

    The next heartbeat may be late by a tenth of the shortest gap between slots.
    """
    table, minutes, hours, begin = case
    assume(list_slots_by_brute_force(table, minutes, hours, begin))
    now = begin + offset_ms
    announced = table.announced_interval_ms(now)
    coming = table.next_slot(now - table.jitter_ms())
    heartbeat_ms = coming.at_ms + table.jitter_ms()
    following = table.next_slot(coming.at_ms).at_ms - coming.at_ms
    before = table.last_slot(now - table.jitter_ms())
    assert before is not None
    period = min(following, coming.at_ms - before.at_ms)
    assert announced >= heartbeat_ms - now
    assert classify_phi(compute_phi(heartbeat_ms + period // 10 - now, announced, 1)) == "alive"
    assert announced <= max(heartbeat_ms - now, period + table.jitter_ms())


def test_announced_time_until_next_heartbeat_includes_the_schedules_inactive_hours() -> None:
    table = Timetable("0 8-19 * * *", "UTC", 0, "core@lab")
    assert table.announced_interval_ms(local_ms("2026-11-21T12:00", "UTC")) == HOUR
    assert table.announced_interval_ms(local_ms("2026-11-21T12:59", "UTC")) == HOUR
    assert table.announced_interval_ms(local_ms("2026-11-21T19:00", "UTC")) == 13 * HOUR
    assert table.announced_interval_ms(local_ms("2026-11-22T07:59", "UTC")) == HOUR


@pytest.mark.parametrize("text", ["R * * * *", "0 r(1-5) * * *", "0 1,R * * *", "H/5 * * * *"])
def test_randomized_cron_syntax_is_rejected(text: str) -> None:
    """RUN-1: slots must be deterministic."""
    with pytest.raises(ValueError, match=re.escape("0 */6 * * *")):
        check_cron(text)


@pytest.mark.parametrize("text", ["0 9 * mar fri", "*/5 8-20 * * thu,fri", "0 0 L * *"])
def test_day_names_month_names_and_last_day_of_month_are_accepted_in_cron_expressions(
    text: str,
) -> None:
    check_cron(text)


def test_waking_in_repeated_daylight_saving_hour_catches_up_the_run_missed_in_first_pass() -> None:
    """RUN-1."""
    table = Timetable("30 2 * * *", "Europe/Berlin", 60, "core@lab")
    due = local_ms("2026-10-25T02:30", "Europe/Berlin")
    assert table.last_slot(due + 40 * MINUTE) == Slot("2026-10-25T02:30", due)
