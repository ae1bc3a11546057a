"""Expand a cron expression into sets of minutes, hours and days that any scheduler can use.

This module is pure. croniter parses the expression. Times are local, as in cron, so no time zone or
clock is involved. If an expression restricts both the day of the month and the weekday, a day that
matches either one counts.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence

from peer.kernel.base.schedule import check_cron
from soma_protocol.errors import UsageError
from soma_protocol.records import record, replace

# The inclusive ranges of minute, hour, day of the month, month and weekday (0 is Sunday).
RANGES = ((0, 59), (0, 23), (1, 31), (1, 12), (0, 6))
_MAX_DAYS_PER_MONTH = (31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31)
Numbers = tuple[int, ...]


@record
class CronFields:
    """The five fields of a cron expression as sorted numbers. None means every value.

    The schedule runs at each of `minutes` in each of `hours` on every matching day. A day matches
    if it is in `months` and, when both are given, in either `days` or `weekdays`.
    """

    minutes: Numbers
    hours: Numbers
    days: Numbers | None
    months: Numbers | None
    weekdays: Numbers | None


def parse_cron(cron: str) -> CronFields:
    """Expand a five-field cron expression.

    Raises:
        UsageError: The expression is invalid, uses non-standard syntax or never matches.
    """
    fields = _expand_cron(cron)
    if fields.days is not None and fields.weekdays is None and not _has_valid_date(fields):
        raise UsageError(
            f"the cron expression {cron} names a date that never occurs; change the setting "
            "schedule.cron"
        )
    return fields


def find_nearest_cron(cron: str, is_supported: Callable[[CronFields], bool]) -> str:
    """Return the closest simpler cron expression that the predicate `is_supported` accepts."""
    for simplified in _list_simplifications(_expand_cron(cron)):
        if is_supported(simplified):
            return " ".join(format_cron_fields(simplified))
    raise AssertionError("every scheduler must support a daily schedule")


def format_cron_fields(fields: CronFields) -> list[str]:
    """Format a schedule as five crontab fields that every cron implementation reads alike.

    A restricted day field never starts with `*`, because with `*/2` many implementations require
    both day fields to match.
    """
    days, weekdays = (
        "*" if numbers is None else format_numbers(numbers, *span, "-")
        for numbers, span in ((fields.days, RANGES[2]), (fields.weekdays, RANGES[4]))
    )
    minute, hour, month = (
        "*" if numbers is None else _format_with_step(numbers, *span)
        for numbers, span in zip(
            (fields.minutes, fields.hours, fields.months), (*RANGES[:2], RANGES[3]), strict=True
        )
    )
    return [minute, hour, days, month, weekdays]


def format_numbers(numbers: Sequence[int], low: int, high: int, range_separator: str) -> str:
    """Format the values of one schedule field compactly, as `*`, `1-9/2` or `1-3,7`.

    Args:
        numbers: The values in ascending order.
        low: The field's smallest possible value.
        high: The field's largest possible value.
        range_separator: The text between the ends of a range: `-` for cron or `..` for systemd.
    """
    if len(numbers) == high - low + 1:
        return "*"
    step = numbers[1] - numbers[0] if len(numbers) > 2 else 0
    if step > 1 and list(numbers) == list(range(numbers[0], numbers[-1] + 1, step)):
        return f"{numbers[0]}{range_separator}{numbers[-1]}/{step}"
    runs: list[list[int]] = []
    for number in numbers:
        if runs and number == runs[-1][-1] + 1:
            runs[-1].append(number)
        else:
            runs.append([number])
    return ",".join(
        f"{run[0]}{range_separator}{run[-1]}" if len(run) > 2 else ",".join(map(str, run))
        for run in runs
    )


def _format_with_step(numbers: Numbers, low: int, high: int) -> str:
    """Format numbers like `format_numbers`, but use the form `*/6` if it applies."""
    step = numbers[1] - numbers[0] if len(numbers) > 2 else 0
    if step > 1 and numbers == tuple(range(low, high + 1, step)):
        return f"*/{step}"
    return format_numbers(numbers, low, high, "-")


def _expand_cron(cron: str) -> CronFields:
    from croniter import croniter

    try:
        check_cron(cron)
    except ValueError as error:
        raise UsageError(f"invalid cron expression {cron!r}: {error}") from error
    expanded, nth_weekdays = croniter.expand(cron)
    is_numeric = all(
        value == "*" or isinstance(value, int) for numbers in expanded for value in numbers
    )
    if nth_weekdays or not is_numeric or {"w", "r", "h"} & set(_find_single_letters(cron)):
        raise UsageError(
            f"{cron} uses cron extensions (such as L, W or #) that system schedulers cannot "
            f'represent; use the nearest supported schedule, --cron "{_remove_extensions(cron)}", '
            "or keep `peer run` running"
        )
    sets = [None if numbers == ["*"] else tuple(sorted(numbers)) for numbers in expanded]
    full_ranges = [tuple(range(low, high + 1)) for low, high in RANGES]
    minutes, hours, days, months, weekdays = (
        None if numbers == full_range else numbers
        for numbers, full_range in zip(sets, full_ranges, strict=True)
    )
    if full_ranges[2] == sets[2] or full_ranges[4] == sets[4]:
        days = weekdays = None  # Unlike `*`, a full range such as `1-31` makes every day match.
    return CronFields(minutes or full_ranges[0], hours or full_ranges[1], days, months, weekdays)


def _remove_extensions(cron: str) -> str:
    """Replace croniter's extensions: L becomes the 28th, W its own day and # every week."""
    minute, hour, day, month, weekday = cron.lower().split()
    parts = [minute, hour, re.sub(r"\bl\b", "28", day.replace("w", "")), month]
    parts.append(re.sub(r"#\d|\bl(?=\w)|#l", "", weekday))
    random_marker = re.compile(r"\b[rh]\b")
    return " ".join(
        str(low) if random_marker.search(part) else part
        for part, (low, _) in zip(parts, RANGES, strict=True)
    )


def _find_single_letters(cron: str) -> Iterator[str]:
    """Yield standalone letters, such as R, H and W, unlike those of month or day names."""
    text = f" {cron.lower()} "
    for before, letter, after in zip(text, text[1:], text[2:], strict=False):
        if letter.isalpha() and not (before.isalpha() or after.isalpha()):
            yield letter


def _has_valid_date(fields: CronFields) -> bool:
    months = fields.months or range(1, 13)
    return any(min(fields.days or (1,)) <= _MAX_DAYS_PER_MONTH[month - 1] for month in months)


def _list_simplifications(fields: CronFields) -> Iterator[CronFields]:
    """Yield simpler schedules, from the closest to the coarsest."""
    if fields.weekdays and fields.days:
        yield replace(fields, weekdays=None)
    if fields.weekdays and fields.months:
        yield replace(fields, months=None, days=None)
    step = -(-60 // len(fields.minutes))
    while 60 % step:
        step += 1
    evenly_spaced = replace(fields, minutes=tuple(range(0, 60, step)))
    for candidate in (evenly_spaced, replace(fields, minutes=fields.minutes[:1])):
        yield candidate
        yield replace(candidate, weekdays=None)
        yield replace(candidate, weekdays=None, months=None)
    yield CronFields(fields.minutes[:1], fields.hours[:1], None, None, None)
