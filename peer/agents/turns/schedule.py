"""Compute the time of an agent's next scheduled turn."""

from __future__ import annotations

from peer.kernel.base.schedule import NEVER, Schedule
from soma_protocol import DAY_MS

MAX_IDLE_DELAY_MS = 7 * DAY_MS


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
    schedule = Schedule(every, zone)
    next_ms = schedule.next_ms(last_ms)
    if not idle_turns:
        return next_ms
    period_ms = schedule.next_ms(next_ms) - next_ms
    return schedule.next_ms(last_ms + min(period_ms * ((1 << idle_turns) - 1), MAX_IDLE_DELAY_MS))
