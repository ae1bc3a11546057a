"""Compute the time of an agent's next scheduled turn."""

from __future__ import annotations

from peer.kernel.base.schedule import Timetable, check_cron
from peer.kernel.base.validation import parse_duration_ms
from soma_protocol import DAY_MS
from soma_protocol.errors import UsageError

NEVER = "never"
MAX_IDLE_DELAY_MS = 7 * DAY_MS


def validate_schedule(every: str, now_ms: int) -> None:
    """Raise `UsageError` unless a text is `never`, an interval, or a cron expression that runs."""
    try:
        if " " in every:
            check_cron(every)
        compute_next_turn_ms(every, "", now_ms, 0)
    except (UsageError, ValueError) as error:
        raise UsageError(
            f"--every {every[:80]!r} is not a schedule that runs",
            "use an interval such as 30m, 6h or 1d, a cron expression such as '0 9 * * 1-5', or "
            f"{NEVER}",
        ) from error


def compute_next_turn_ms(every: str, zone: str, last_ms: int, idle_turns: int) -> int | None:
    """Return the wall-clock time of the scheduled turn that follows `last_ms`, or None for never.

    Args:
        every: An interval, a cron expression or `never`.
        zone: The time zone of a cron expression, or "" for that of the machine.
        last_ms: The time of the last scheduled turn.
        idle_turns: The number of consecutive scheduled turns that did nothing. Each doubles the
            interval, until that has grown by `MAX_IDLE_DELAY_MS`.
    """
    if every == NEVER:
        return None

    def find_slot_ms(after_ms: int) -> int:
        if " " in every:
            return Timetable(every, zone, 0, "").next_slot(after_ms).at_ms
        return after_ms + parse_duration_ms(every, "--every")

    next_ms = find_slot_ms(last_ms)
    if not idle_turns:
        return next_ms
    period_ms = find_slot_ms(next_ms) - next_ms
    return find_slot_ms(last_ms + min(period_ms * ((1 << idle_turns) - 1), MAX_IDLE_DELAY_MS))
