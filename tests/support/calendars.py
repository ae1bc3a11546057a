"""Independent evaluators for the schedules of cron, systemd, launchd and Task Scheduler.

Each evaluator reads the text that a scheduler would be given and applies that scheduler's
documented rules. It returns a function from a date to the minutes at which the job runs.
`evaluate_croniter` is the reference.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, date, datetime, timedelta
from functools import lru_cache
from typing import Any
from xml.etree import ElementTree

Minutes = frozenset[int]
MinutesByDay = Callable[[date], Minutes]
FIRST = date(2027, 1, 1)  # The two years from this date include a leap day.
DAYS = [FIRST + timedelta(days=offset) for offset in range(731)]
NOTHING: Minutes = frozenset()
WEEKDAYS = ("Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat")
NAMESPACE = "{http://schemas.microsoft.com/windows/2004/02/mit/task}"


def cron_weekday(day: date) -> int:
    """Return a date's weekday as cron numbers it, with 0 for Sunday."""
    return day.isoweekday() % 7


def evaluate_croniter(cron: str) -> MinutesByDay:
    """Return the run minutes for each of `DAYS` according to croniter."""
    minute, hour, rest = cron.split(None, 2)
    days = _matching_days(rest)
    times = _matching_minutes(f"{minute} {hour}")
    return lambda day: times if day in days else NOTHING


@lru_cache(maxsize=1_000)  # croniter is slow, and most expressions share these fields.
def _matching_days(rest: str) -> frozenset[date]:
    return frozenset(moment.date() for moment in list_run_times(f"0 0 {rest}", FIRST, DAYS[-1]))


@lru_cache(maxsize=1_000)
def _matching_minutes(times: str) -> Minutes:
    return frozenset(
        moment.hour * 60 + moment.minute
        for moment in list_run_times(f"{times} * * *", FIRST, FIRST)
    )


def list_run_times(cron: str, first: date, last: date) -> Iterator[datetime]:
    """Yield every run time from the first to the last day according to croniter."""
    from croniter import croniter

    start = datetime(first.year, first.month, first.day, tzinfo=UTC) - timedelta(seconds=1)
    for moment in croniter(cron, start, ret_type=datetime):
        if moment.date() > last:
            return
        yield moment


def evaluate_crontab(lines: Iterable[str]) -> MinutesByDay:
    """Evaluate lines as Vixie cron does: if a day field starts with `*`, both must match."""
    parts = [line.split(None, 5)[:5] for line in lines]

    def get_minutes(day: date) -> Minutes:
        matches = []
        for minute, hour, mday, month, wday in parts:
            dom = day.day in _cron_field(mday, 1, 31)
            dow = cron_weekday(day) in _cron_field(wday, 0, 6)
            requires_both = mday.startswith("*") or wday.startswith("*")
            if (dom and dow if requires_both else dom or dow) and day.month in _cron_field(
                month, 1, 12
            ):
                matches.append(_combine_times(_cron_field(hour, 0, 23), _cron_field(minute, 0, 59)))
        return _union_minutes(matches)

    return get_minutes


def evaluate_systemd(lines: Iterable[str]) -> MinutesByDay:
    """Evaluate `OnCalendar` lines per systemd.time(7): all parts of any one line must match."""
    match_line = re.compile(r"(?:([A-Z]\S+) )?\*-(\S+)-(\S+) (\S+):(\S+):00(?: \S+)?").fullmatch
    parts = []
    for line in lines:
        match = match_line(line)
        assert match is not None, line
        wday, month, mday, hour, minute = match.groups()
        names = WEEKDAYS if wday is None else wday.split(",")
        parts.append(
            (
                {WEEKDAYS.index(name) for name in names},
                _systemd_field(month, 1, 12),
                _systemd_field(mday, 1, 31),
                _combine_times(_systemd_field(hour, 0, 23), _systemd_field(minute, 0, 59)),
            )
        )

    def get_minutes(day: date) -> Minutes:
        return _union_minutes(
            times
            for wdays, months, mdays, times in parts
            if cron_weekday(day) in wdays and day.month in months and day.day in mdays
        )

    return get_minutes


def evaluate_launchd(entries: Sequence[Mapping[str, int]]) -> MinutesByDay:
    """Evaluate calendar entries as launchd does (launchd-842, core.c, calendarinterval_setalarm).

    A weekday without a day makes launchd ignore the month. With a day, either may match.
    """
    groups: dict[tuple[int | None, int | None, int | None], set[int]] = {}
    for entry in entries:
        assert entry.keys() <= {"Month", "Day", "Weekday", "Hour", "Minute"}
        hours = [entry["Hour"]] if "Hour" in entry else range(24)
        minutes = [entry["Minute"]] if "Minute" in entry else range(60)
        key = entry.get("Month"), entry.get("Day"), entry.get("Weekday")
        groups.setdefault(key, set()).update(_combine_times(hours, minutes))
    parts = {key: frozenset(times) for key, times in groups.items()}

    def matches(day: date, month: int | None, mday: int | None, wday: int | None) -> bool:
        by_date = month in (None, day.month) and mday in (None, day.day)
        if wday is None:
            return by_date
        by_week = wday % 7 == cron_weekday(day)
        return by_week if mday is None else by_week or by_date

    def get_minutes(day: date) -> Minutes:
        return _union_minutes(times for key, times in parts.items() if matches(day, *key))

    return get_minutes


def evaluate_windows(document: str) -> MinutesByDay:
    """Evaluate task XML per [MS-TSCH] 2.5.3: each trigger starts on its days, then repeats."""
    root = ElementTree.fromstring(document.partition("\n")[2])
    parts = []
    for trigger in root.iterfind(f".//{NAMESPACE}CalendarTrigger"):
        start = datetime.fromisoformat(_read_text(trigger, "StartBoundary"))
        assert start.date() < FIRST
        step = 1
        duration = 0.0
        if trigger.find(f"{NAMESPACE}Repetition") is not None:
            step = int(_parse_minutes(_read_text(trigger, "Repetition/Interval")))
            duration = _parse_minutes(_read_text(trigger, "Repetition/Duration"))
            assert duration >= step
            assert duration % step  # A run exactly at the end of the duration is not guaranteed.
        first = start.hour * 60 + start.minute
        times = frozenset(range(first, first + int(duration) + 1, step))
        assert max(times) < 24 * 60
        parts.append((_windows_days(trigger), times))
    return lambda day: _union_minutes(times for matches, times in parts if matches(day))


def _windows_days(trigger: Any) -> Callable[[date], bool]:
    day = trigger[-1]
    kind = day.tag.removeprefix(NAMESPACE)
    if kind == "ScheduleByDay":
        assert _read_text(day, "DaysInterval") == "1"
        return lambda moment: True
    months = {
        element.tag.removeprefix(NAMESPACE) for element in day.iterfind(f"{NAMESPACE}Months/*")
    }
    wdays = {
        element.tag.removeprefix(NAMESPACE) for element in day.iterfind(f"{NAMESPACE}DaysOfWeek/*")
    }
    if kind == "ScheduleByWeek":
        assert _read_text(day, "WeeksInterval") == "1"
        return lambda moment: f"{moment:%A}" in wdays
    if kind == "ScheduleByMonth":
        days = {
            int(element.text) for element in day.iterfind(f"{NAMESPACE}DaysOfMonth/{NAMESPACE}Day")
        }
        return lambda moment: f"{moment:%B}" in months and moment.day in days
    assert kind == "ScheduleByMonthDayOfWeek"
    weeks = {element.text for element in day.iterfind(f"{NAMESPACE}Weeks/{NAMESPACE}Week")}

    def matches(moment: date) -> bool:
        last = (moment + timedelta(days=7)).month != moment.month
        week = str((moment.day - 1) // 7 + 1)
        in_week = week in weeks or (last and "Last" in weeks)
        return in_week and f"{moment:%B}" in months and f"{moment:%A}" in wdays

    return matches


def _union_minutes(minute_sets: Iterable[Minutes]) -> Minutes:
    """Return the union of minute sets, without copying a single set of up to 1,440 minutes."""
    sets = list(minute_sets)
    return sets[0] if len(sets) == 1 else NOTHING.union(*sets)


def _read_text(parent: Any, path: str) -> str:
    element = parent.find("/".join(NAMESPACE + part for part in path.split("/")))
    assert element is not None
    assert element.text
    return str(element.text)


def _parse_minutes(text: str) -> float:
    """Return an ISO 8601 duration in minutes."""
    match = re.fullmatch(r"PT(\d+)M(?:(\d+)S)?", text)
    assert match is not None, text
    return int(match[1]) + int(match[2] or 0) / 60


@lru_cache
def _cron_field(text: str, low: int, high: int) -> frozenset[int]:
    values: set[int] = set()
    for part in text.split(","):
        span, _, step = part.partition("/")
        begin, _, end = (f"{low}-{high}" if span == "*" else span).partition("-")
        assert low <= int(begin) <= int(end or begin) <= high
        assert end or not step
        values.update(range(int(begin), int(end or begin) + 1, int(step or 1)))
    return frozenset(values)


@lru_cache
def _systemd_field(text: str, low: int, high: int) -> frozenset[int]:
    values: set[int] = set()
    for part in text.split(","):
        span, _, step = part.partition("/")
        begin, _, end = (f"{low}..{high}" if span == "*" else span).partition("..")
        assert low <= int(begin) <= int(end or begin) <= high
        assert end or not step
        values.update(range(int(begin), int(end or begin) + 1, int(step or 1)))
    return frozenset(values)


def _combine_times(hours: Iterable[int], minutes: Iterable[int]) -> Minutes:
    return _cached_product(frozenset(hours), frozenset(minutes))


@lru_cache(maxsize=1_000)
def _cached_product(hours: frozenset[int], minutes: frozenset[int]) -> Minutes:
    return frozenset(hour * 60 + minute for hour in hours for minute in minutes)
