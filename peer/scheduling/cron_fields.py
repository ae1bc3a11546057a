"""Which minutes a cron expression means, as sets that every scheduler can be told in its words.

Pure. croniter decides what an expression means; nothing here reads its syntax. Local times, like
cron's: no time zones, no clocks. Where cron restricts the day of the month *and* the weekday, a day
counts that is either.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

from peer.core.schedule import check_cron, parse_active_hours
from soma_protocol.errors import UsageError
from soma_protocol.records import record

# Low and high of minute, hour, day of the month, month, weekday (0 is Sunday), as in cron.
RANGES = ((0, 59), (0, 23), (1, 31), (1, 12), (0, 6))
_MAX_DAYS_PER_MONTH = (31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31)
Numbers = tuple[int, ...]


@record
class CronFields:
    """Every one of `minutes` in every one of `hours` on the days that fit; None: all there are.

    A day fits that is in `months` and, where both are given, in `days` or in `weekdays`.
    """

    minutes: Numbers
    hours: Numbers
    days: Numbers | None
    months: Numbers | None
    weekdays: Numbers | None


def parse_cron(cron: str, active_hours: str = "") -> tuple[CronFields, ...]:
    """The minutes of an expression that lie in a span of hours; UsageError where there are none.

    Several where the span begins or ends inside an hour.
    """
    whole = _expand_cron(cron)
    if whole.days is not None and whole.weekdays is None and not _has_valid_date(whole):
        raise UsageError(f"{cron} names a day that no month has; peer config set schedule.cron")
    begin, end = parse_active_hours(active_hours) or (0, 24 * 60)
    found: dict[Numbers, list[int]] = {}
    for hour in whole.hours:
        inside = tuple(m for m in whole.minutes if _is_within(hour * 60 + m, begin, end))
        if inside:
            found.setdefault(inside, []).append(hour)
    if not found:
        raise UsageError(f"no time of {cron} lies within active_hours {active_hours}")
    return tuple(replace(whole, minutes=m, hours=tuple(h)) for m, h in found.items())


def find_nearest_cron(cron: str, is_supported: Callable[[tuple[CronFields, ...]], bool]) -> str:
    """A plainer expression that a scheduler can be told; `can` says whether."""
    for other in _list_simplifications(_expand_cron(cron)):
        if is_supported((other,)):
            return " ".join(format_cron_fields(other))
    raise AssertionError("every scheduler can be told `once a day`")


def format_cron_fields(slots: CronFields) -> list[str]:
    """The five fields of cron that mean these slots, to every cron there is.

    No day begins with `*` unless it is one: with `*/2` there, many crons AND the two.
    """
    days, weekdays = (
        "*" if numbers is None else format_numbers(numbers, *span, "-")
        for numbers, span in ((slots.days, RANGES[2]), (slots.weekdays, RANGES[4]))
    )
    minute, hour, month = (
        "*" if numbers is None else _format_with_step(numbers, *span)
        for numbers, span in zip(
            (slots.minutes, slots.hours, slots.months), (*RANGES[:2], RANGES[3]), strict=True
        )
    )
    return [minute, hour, days, month, weekdays]


def format_numbers(numbers: Sequence[int], low: int, high: int, range_separator: str) -> str:
    """Ascending numbers as `*`, `1-9/2` or `1-3,7`; `to` stands between two ends."""
    if len(numbers) == high - low + 1:
        return "*"
    step = numbers[1] - numbers[0] if len(numbers) > 2 else 0
    if step > 1 and list(numbers) == list(range(numbers[0], numbers[-1] + 1, step)):
        return f"{numbers[0]}{range_separator}{numbers[-1]}/{step}"
    parts: list[list[int]] = []
    for number in numbers:
        if parts and number == parts[-1][-1] + 1:
            parts[-1].append(number)
        else:
            parts.append([number])
    return ",".join(
        f"{run[0]}{range_separator}{run[-1]}" if len(run) > 2 else ",".join(map(str, run))
        for run in parts
    )


def _format_with_step(numbers: Numbers, low: int, high: int) -> str:
    """As `listed`, but `*/6` where that is shorter."""
    step = numbers[1] - numbers[0] if len(numbers) > 2 else 0
    if step > 1 and numbers == tuple(range(low, high + 1, step)):
        return f"*/{step}"
    return format_numbers(numbers, low, high, "-")


def _expand_cron(cron: str) -> CronFields:
    from croniter import croniter

    try:
        check_cron(cron)
    except ValueError as error:
        raise UsageError(f"{cron!r} is no schedule: {error}") from error
    found, nth = croniter.expand(cron)
    plain = all(n == "*" or isinstance(n, int) for numbers in found for n in numbers)
    if nth or not plain or {"w", "r", "h"} & set(_find_single_letters(cron)):
        raise UsageError(
            f"{cron} says more than plain cron (L, W, # …), which schedulers are not told exactly;"
            f' the nearest that can: --cron "{_remove_extensions(cron)}", or let `peer run` stay'
        )
    sets = [None if numbers == ["*"] else tuple(sorted(numbers)) for numbers in found]
    every = [tuple(range(low, high + 1)) for low, high in RANGES]
    minutes, hour, days, months, weekdays = (
        None if numbers == whole else numbers for numbers, whole in zip(sets, every, strict=True)
    )
    if every[2] == sets[2] or every[4] == sets[4]:
        days = weekdays = None  # `1-31` or `0-6` is no `*`: beside it, either day is every day
    return CronFields(minutes or every[0], hour or every[1], days, months, weekdays)


def _remove_extensions(cron: str) -> str:
    """The same without what only croniter knows: L is the 28th, W its day, # every week."""
    minute, hour, day, month, weekday = cron.lower().split()
    parts = [minute, hour, re.sub(r"\bl\b", "28", day.replace("w", "")), month]
    parts.append(re.sub(r"#\d|\bl(?=\w)|#l", "", weekday))
    at_random = re.compile(r"\b[rh]\b")
    return " ".join(
        str(low) if at_random.search(part) else part
        for part, (low, _) in zip(parts, RANGES, strict=True)
    )


def _find_single_letters(cron: str) -> Iterator[str]:
    """Messages that stand alone, as R, H and W do; names of months and days do not."""
    text = f" {cron.lower()} "
    for before, message, after in zip(text, text[1:], text[2:], strict=False):
        if message.isalpha() and not (before.isalpha() or after.isalpha()):
            yield message


def _has_valid_date(slots: CronFields) -> bool:
    months = slots.months or range(1, 13)
    return any(min(slots.days or (1,)) <= _MAX_DAYS_PER_MONTH[month - 1] for month in months)


def _is_within(minute: int, start: int, end: int) -> bool:
    return start <= minute < end if start < end else minute >= start or minute < end


def _list_simplifications(slots: CronFields) -> Iterator[CronFields]:
    """From what loses least to what loses most."""
    if slots.weekdays and slots.days:
        yield replace(slots, weekdays=None)
    if slots.weekdays and slots.months:
        yield replace(slots, months=None, days=None)
    step = -(-60 // len(slots.minutes))
    while 60 % step:
        step += 1
    evenly = replace(slots, minutes=tuple(range(0, 60, step)))
    for one in (evenly, replace(slots, minutes=slots.minutes[:1])):
        yield one
        yield replace(one, weekdays=None)
        yield replace(one, weekdays=None, months=None)
    yield CronFields(slots.minutes[:1], slots.hours[:1], None, None, None)
