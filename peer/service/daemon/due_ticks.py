"""Track which scheduled ticks are due.

A slot is one scheduled time in the timetable. It is stored as completed once its tick has
succeeded, so it is not repeated after a restart or a clock rollback. After the machine has slept,
one tick covers all missed slots. A slot during an outage is skipped and covered by the next
successful tick.

A monotonic deadline ensures that a wrong wall clock never delays a heartbeat by more than twice the
announced interval.
"""

from __future__ import annotations

from peer.kernel.base.clock import Clock
from peer.kernel.base.schedule import Slot, Timetable
from peer.kernel.storage import Home, state_keys

_CLOCK_ROLLBACK_MS = 60_000


class TickSchedule:
    """The tick schedule of one daemon, which tracks the scheduled times it ran or skipped."""

    def __init__(self, timetable: Timetable, home: Home, clock: Clock) -> None:
        self._timetable = timetable
        self._home = home
        self._clock = clock
        self._delay_ms = timetable.jitter_ms()
        self._last_wall_ms = clock.wall_ms()
        self._missed_slot = ""  # The latest slot skipped since the last successful tick.
        self._deadline_ms: int | None = None  # Monotonic time.
        self.next: Slot = self._find_next_slot(self._last_wall_ms)
        self._caught_up = False

    @property
    def next_due_ms(self) -> int:
        """The wall-clock time at which the next tick is due, including this peer's jitter."""
        return self.next.at_ms + self._delay_ms

    def wait_ms(self) -> int:
        """Return the time until the next scheduled tick, or 0 if it is due."""
        now_ms = self._clock.wall_ms()
        if now_ms < self._last_wall_ms - _CLOCK_ROLLBACK_MS:
            self.next = self._find_next_slot(now_ms)
        self._last_wall_ms = now_ms
        is_overdue = (
            self._deadline_ms is not None and self._clock.monotonic_ms() > self._deadline_ms
        )
        return 0 if is_overdue else max(self.next_due_ms - now_ms, 0)

    def record_tick(self, announced_ms: int) -> None:
        """Record a successful tick and advance to the next scheduled time.

        Args:
            announced_ms: The interval until the next heartbeat, as the tick announced it.
        """
        now_ms = self._clock.wall_ms()
        self._deadline_ms = self._clock.monotonic_ms() + 2 * announced_ms
        if self._caught_up and self._last_wall_ms - _CLOCK_ROLLBACK_MS <= now_ms < self.next.at_ms:
            return
        self._caught_up = True
        self._missed_slot = ""
        stored_slot = self._home.state.get(state_keys.LAST_SCHEDULE_SLOT) or ""
        latest_slot = self._timetable.latest_completed(now_ms, stored_slot)
        if latest_slot != stored_slot:
            with self._home.transaction(durable=False):
                self._home.state.put(state_keys.LAST_SCHEDULE_SLOT, latest_slot)
        self.next = self._find_next_slot(now_ms)

    def skip_slot(self, announced_ms: int) -> str:
        """Skip the scheduled tick that is due but cannot run, and return its local time.

        Args:
            announced_ms: The announced interval between heartbeats.
        """
        self._deadline_ms = self._clock.monotonic_ms() + 2 * announced_ms
        self._caught_up = False
        self._missed_slot = self.next.local
        self.next = self._find_next_slot(self._clock.wall_ms())
        return self._missed_slot

    def was_due_since(self, since_ms: int) -> bool:
        """Return whether a tick was due between the wall-clock time `since_ms` and now."""
        return was_tick_due(self._timetable, since_ms, self._clock.wall_ms())

    def _find_next_slot(self, now_ms: int) -> Slot:
        return self._timetable.next_slot(
            now_ms,
            max(self._home.state.get(state_keys.LAST_SCHEDULE_SLOT) or "", self._missed_slot),
        )


def was_tick_due(timetable: Timetable, since_ms: int, now_ms: int) -> bool:
    """Return whether a scheduled tick, including its jitter, fell within a period.

    Args:
        timetable: The peer's tick schedule.
        since_ms: The exclusive start of the period, in Unix milliseconds.
        now_ms: The inclusive end of the period, in Unix milliseconds.
    """
    jitter_ms = timetable.jitter_ms()
    slot = timetable.last_slot(now_ms - jitter_ms)
    return slot is not None and slot.at_ms + jitter_ms > since_ms
