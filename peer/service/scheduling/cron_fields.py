"""Expand a cron expression into sets of minutes, hours and weekdays that any scheduler can use.

This module is pure. croniter parses the expression. Times are local, as in cron, so no time zone or
clock is involved.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from peer.kernel.base.schedule import check_cron
from soma_protocol.errors import UsageError
from soma_protocol.records import record

# The inclusive ranges. Weekday 0 is Sunday.
MINUTES = (0, 59)
HOURS = (0, 23)
WEEKDAYS = (0, 6)
Numbers = tuple[int, ...]


@record
class CronFields:
    """A weekly schedule as sorted numbers.

    It runs at each of `minutes` in each of `hours`, on the `weekdays` or, for None, on every day.
    """

    minutes: Numbers
    hours: Numbers
    weekdays: Numbers | None


def parse_cron(cron: str) -> CronFields:
    """Expand a five-field cron expression.

    Raises:
        UsageError: The expression is invalid, names dates or uses non-standard syntax.
    """
    from croniter import croniter

    try:
        check_cron(cron)
    except ValueError as error:
        raise UsageError(f"invalid cron expression {cron!r}: {error}") from error
    if cron.split()[2:4] != ["*", "*"] or re.search(r"(?i)#|l|\b[rh]\b", cron):
        raise UsageError(
            f"a system scheduler takes only plain minutes, hours and weekdays, not {cron}",
            'use a form such as --cron "30 7-19 * * mon-fri", or keep `peer run` running',
        )
    (minute, hour, _, _, weekday), _ = croniter.expand(cron)
    minutes, hours, weekdays = (
        tuple(number for number in range(low, high + 1) if number in values or "*" in values)
        for values, (low, high) in ((minute, MINUTES), (hour, HOURS), (weekday, WEEKDAYS))
    )
    return CronFields(minutes, hours, None if len(weekdays) == 7 else weekdays)


def format_cron_fields(fields: CronFields) -> list[str]:
    """Format a schedule as five crontab fields that every cron implementation reads alike."""
    minute = _format_with_step(fields.minutes, *MINUTES)
    hour = _format_with_step(fields.hours, *HOURS)
    weekday = "*" if fields.weekdays is None else format_numbers(fields.weekdays, *WEEKDAYS, "-")
    return [minute, hour, "*", "*", weekday]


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
