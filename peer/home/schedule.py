"""Parse and evaluate the schedules of ticks, turns and recurring tasks.

A schedule is an interval such as `30m`, or a five-field cron expression. The functions are pure:
the current time is an argument, in milliseconds since the Unix epoch.

When daylight saving time repeats a local time, only its first occurrence is due. A local time that
is skipped is due an hour later. An expression whose hour field is `*` follows elapsed time instead,
so that a peer does not miss its heartbeats for an hour.

croniter takes 50 ms to import, so it is imported only for a cron expression.
"""

from __future__ import annotations

import re
from datetime import datetime, timezone, tzinfo

from peer.home.validation import parse_duration_ms
from soma_protocol import HOUR_MS
from soma_protocol.errors import UsageError
from soma_protocol.records import record

NEVER = "never"  # The value of `--every` that stands for no schedule.
_CHECK_TIME_MS = 946_684_800_000  # The year 2000. Windows has no local time at 0.
_UNITS = {"m": "minute", "h": "hour", "d": "day"}
_WEEKDAYS = ("Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat")
_MAX_LISTED_TIMES = 4
_find_random_field = re.compile(r"(?:^|[\s,])[rRhH](?:[\s,/(]|$)").search


@record
class Schedule:
    """The times at which something is due.

    Attributes:
        text: A result of `parse_schedule`.
        zone: The IANA time zone of a cron expression, or "" for the machine's.
        offset_ms: A fixed delay of every time. With it, an interval is due at its multiples since
            the epoch. With None, an interval counts from the previous run.
    """

    text: str
    zone: str = ""
    offset_ms: int | None = None

    def next_ms(self, after_ms: int) -> int:
        """Return the first time after `after_ms` that is due.

        Raises:
            ValueError: The cron expression selects no date.
        """
        offset_ms = self.offset_ms or 0
        if " " in self.text:
            return _find_cron_time_ms(self.text, self.zone, after_ms - offset_ms) + offset_ms
        interval_ms = parse_duration_ms(self.text, "the schedule")
        elapsed_ms = 0 if self.offset_ms is None else (after_ms - offset_ms) % interval_ms
        return after_ms + interval_ms - elapsed_ms

    def is_due(self, last_ms: int, now_ms: int) -> bool:
        """Return whether a time has passed since the last run, or the clock was set back."""
        return last_ms > now_ms or self.next_ms(last_ms) <= now_ms

    def compute_max_wait_ms(self, now_ms: int, step_ms: int = 1) -> int:
        """Return how long other peers should expect to wait for the next run.

        This is at least one period. Otherwise a peer that ticks just before it is due would
        announce a few seconds, and be suspected of failure if its next tick takes longer.

        Args:
            now_ms: The time of the current run.
            step_ms: The interval of the job that evaluates the schedule, which delays each run.
        """
        offset_ms = self.offset_ms or 0

        def find_run_ms(after_ms: int) -> int:
            due_ms = self.next_ms(after_ms)
            return due_ms + (offset_ms - due_ms) % step_ms

        first_ms = find_run_ms(now_ms)
        second_ms = find_run_ms(first_ms)
        period_ms = min(second_ms - first_ms, find_run_ms(second_ms) - second_ms)
        return max(first_ms - now_ms, period_ms)


def parse_schedule(text: str) -> str:
    """Return an interval or a cron expression in its normal form.

    Raises:
        UsageError: The text is neither, or selects no date.
    """
    fields = text.split()
    try:
        # croniter also accepts seconds, R (random) and H (hashed).
        if len(fields) not in (1, 5) or _find_random_field(text):
            raise ValueError(text)
        Schedule(" ".join(fields)).next_ms(_CHECK_TIME_MS)
    except (UsageError, ValueError) as error:
        raise UsageError(
            f"{text[:80]!r} is not a schedule that runs",
            "use an interval such as 30m, 6h or 1d, or a cron expression such as '0 9 * * 1-5'",
        ) from error
    return " ".join(fields)


def parse_optional_schedule(text: str) -> str:
    """Return `NEVER` as it is, and pass any other text to `parse_schedule`."""
    return text if text == NEVER else parse_schedule(text)


def describe_schedule(text: str) -> str:
    """Describe an interval or a cron expression, as in "every hour" or "at 09:00 on Mon"."""
    if " " in text:
        return _describe_cron(text) or f"on the cron schedule `{text}`"
    if (match := re.fullmatch(r"(\d+)([mhd])(?:in)?", text.lower())) is None:
        return f"every {text}"
    unit = _UNITS[match[2]]
    return f"every {unit}" if match[1] == "1" else f"every {match[1]} {unit}s"


def _describe_cron(text: str) -> str:
    """Describe a few times of a day, a week or a month. Return "" for any other expression."""
    from croniter import croniter

    try:
        (minutes, hours, days, months, weekdays), nth_weekdays = croniter.expand(text)
    except ValueError:
        return ""
    if "*" in (*minutes, *hours) or len(minutes) * len(hours) > _MAX_LISTED_TIMES:
        return ""
    if nth_weekdays or months != ["*"]:
        return ""
    times = ", ".join(f"{hour:02}:{minute:02}" for hour in hours for minute in minutes)
    day_field = text.split()[2]
    if day_field != "*":
        is_monthly = day_field.isdecimal() and text.endswith(" *")
        return f"at {times} on day {days[0]} of each month" if is_monthly else ""
    if weekdays == ["*"]:
        return f"daily at {times}"
    names = ", ".join(_WEEKDAYS[day] for day in weekdays)
    return f"at {times} on {'weekdays' if weekdays == [1, 2, 3, 4, 5] else names}"


def load_zone(name: str) -> tzinfo | None:
    """Return the named time zone, or None, meaning the machine's zone, if the name is empty."""
    from zoneinfo import ZoneInfo

    return ZoneInfo(name) if name else None


def _find_cron_time_ms(cron: str, zone: str, after_ms: int) -> int:
    """Return the next time of a cron expression. croniter sees no change of the UTC offset."""
    from croniter import croniter

    time_zone = load_zone(zone)
    start = datetime.fromtimestamp(after_ms // 1000, time_zone)
    local_times = croniter(cron, start.replace(tzinfo=None, fold=0))
    local_time: datetime = local_times.get_next(datetime)
    if cron.split()[1] == "*":
        offset = (start if time_zone else start.astimezone()).utcoffset()
        assert offset is not None
        due_ms = int(local_time.replace(tzinfo=timezone(offset)).timestamp()) * 1000
        if due_ms - after_ms <= HOUR_MS:
            return due_ms
    while (due_ms := int(local_time.replace(tzinfo=time_zone).timestamp()) * 1000) <= after_ms:
        local_time = local_times.get_next(datetime)
    return due_ms
