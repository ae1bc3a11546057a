"""Which scheduled ticks are due: the timetable, and the slots that the home remembers as done.

Rules: a slot is remembered once its beat has succeeded, so a restart, or a clock that goes back,
does not repeat it; after a sleep of the machine the newest slot stands for all that were missed.
A slot at which the shared folder was away is passed over and stays owed: the beat that comes
through next stands for it.
No clock, however wrong, keeps a peer silent for longer than twice what it announced.
"""

from __future__ import annotations

from peer.core.clock import Clock
from peer.core.schedule import Slot, Timetable
from peer.storage import Home

LAST_SLOT_KEY = "slot"  # in the home's table `self`: the local time of the newest slot beaten
_CLOCK_ROLLBACK_MS = 60_000


class TickSchedule:
    """The schedule of one resident peer."""

    def __init__(self, timetable: Timetable, home: Home, clock: Clock) -> None:
        self._timetable = timetable
        self._home = home
        self._clock = clock
        self._delay_ms = timetable.jitter_ms()
        self._last_wall_ms = clock.wall_ms()
        self._missed_slot = (
            ""  # the newest slot that was passed over, if no beat has succeeded since
        )
        self._deadline_ms: int | None = None  # by the monotonic clock
        self.next: Slot = self._find_next_slot(self._last_wall_ms)
        self._caught_up = False

    @property
    def next_due_ms(self) -> int:
        """When the next beat is due by the wall clock, own delay included."""
        return self.next.at_ms + self._delay_ms

    def wait_ms(self) -> int:
        """How long until then; 0: it is due."""
        now = self._clock.wall_ms()
        if now < self._last_wall_ms - _CLOCK_ROLLBACK_MS:
            self.next = self._find_next_slot(now)
        self._last_wall_ms = now
        late = self._deadline_ms is not None and self._clock.monotonic_ms() > self._deadline_ms
        return 0 if late else max(self.next_due_ms - now, 0)

    def record_tick(self, announced_ms: int) -> None:
        """A beat has succeeded, which announced so long a wait for the next."""
        now = self._clock.wall_ms()
        self._deadline_ms = self._clock.monotonic_ms() + 2 * announced_ms
        if self._caught_up and self._last_wall_ms - _CLOCK_ROLLBACK_MS <= now < self.next.at_ms:
            return
        self._caught_up = True
        self._missed_slot = ""
        done = self._home.state.get_text(LAST_SLOT_KEY) or ""
        newest = self._timetable.latest_completed(now, done)
        if newest != done:
            with self._home.transaction(durable=False):
                self._home.state.put(LAST_SLOT_KEY, newest)
        self.next = self._find_next_slot(now)

    def skip_slot(self, announced_ms: int) -> str:
        """The beat that is due cannot be; the next slot may. Returns the local time of this one."""
        self._deadline_ms = self._clock.monotonic_ms() + 2 * announced_ms
        self._caught_up = False
        self._missed_slot = self.next.local
        self.next = self._find_next_slot(self._clock.wall_ms())
        return self._missed_slot

    def was_due_since(self, since_ms: int) -> bool:
        """Whether a beat fell due after an instant by the wall clock, up to now."""
        return was_tick_due(self._timetable, since_ms, self._clock.wall_ms())

    def _find_next_slot(self, now_ms: int) -> Slot:
        return self._timetable.next_slot(
            now_ms, max(self._home.state.get_text(LAST_SLOT_KEY) or "", self._missed_slot)
        )


def was_tick_due(timetable: Timetable, since_ms: int, now_ms: int) -> bool:
    """Whether a beat fell due after one instant and by another one."""
    delay = timetable.jitter_ms()
    slot = timetable.last_slot(now_ms - delay)
    return slot is not None and slot.at_ms + delay > since_ms
