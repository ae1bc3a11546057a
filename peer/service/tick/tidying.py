"""Let a tick's last writes follow in the background, on a network drive (TICK-8).

Copies, receipts, deletions and heartbeats are not urgent. Their tick goes on, and so do the ticks
of the machine's other peers, while `Tidying` keeps its lock until those writes are durable. Every
such step can be repeated, so one that fails is run again in the foreground, which handles errors.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from types import TracebackType
from typing import TYPE_CHECKING, Self

from peer.home import lock
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer
from peer.home.shared_folder import WatchdogShare
from peer.service.tick.recorder import record_failed_tick, recording_hang
from soma_protocol.errors import ShareError, SomaError
from soma_protocol.records import NamedTuple
from soma_registry import layout
from soma_registry.drive.access import get_drive

if TYPE_CHECKING:
    from soma_registry.drive.writes import Batch

MAX_SILENCE_MS = 10_000  # Then a service waits for the writes, so that its watchdog sees a hang.
MAX_POSTPONED_STEPS = 32  # For each peer. A further tick finds it busy.
_LOCK_ATTEMPTS = 500
_LOCK_RETRY_MS = 20


class _Step(NamedTuple):
    """A postponed step; see `Tidying.postpone`."""

    lane: str
    batch: Batch
    repeat: Callable[[], object]
    is_outdated: Callable[[], bool]


class _HeldTick:
    """A peer's tick lock, and the steps for which it is held."""

    def __init__(self, peer: LocalPeer) -> None:
        self.peer = peer
        self.locks = ExitStack()
        self.steps: list[_Step] = []
        self.is_marked = False
        self._progress_count = -1
        self._progress_ms = 0

    def is_writing(self) -> bool:
        """Return whether a step is unfinished, and the drive has lately accepted any change."""
        now_ms = self.peer.clock.monotonic_ms()
        if (count := sum(step.batch.progress_count for step in self.steps)) != self._progress_count:
            self._progress_count, self._progress_ms = count, now_ms
        is_finished = all(step.batch.finished.is_set() for step in self.steps)
        return not is_finished and now_ms - self._progress_ms < MAX_SILENCE_MS


class Tidying:
    """The ticks of one process whose last writes are under way. Leaving its block awaits them."""

    def __init__(self, on_written: Callable[[], object] = lambda: None) -> None:
        """Hold no lock yet. Another thread calls `on_written` when `settle` has work."""
        self._on_written = on_written
        self._ticks: dict[str | None, _HeldTick] = {}  # By identity directory.

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            if error is None:
                self.finish()
            elif isinstance(error, SomaError):
                with suppress(SomaError):  # The first error is the one to report.
                    self.finish()
        finally:
            for folder in list(self._ticks):
                self._release(folder)

    @contextmanager
    def lock(self, peer: LocalPeer) -> Iterator[bool]:
        """Take a peer's tick lock unless it is held here already, and yield whether that worked."""
        held = self._ticks.get(peer.folder)
        if not (len(held.steps) < MAX_POSTPONED_STEPS if held else self._acquire(peer)):
            yield False
            return
        try:
            yield True
        finally:
            if not self._ticks[peer.folder].steps:
                self._release(peer.folder)

    def _acquire(self, peer: LocalPeer) -> bool:
        """Take the tick lock. A process that only tidies up is awaited."""
        for _ in range(_LOCK_ATTEMPTS):
            held = _HeldTick(peer)
            was_tidying = lock.is_held(peer.folder, lock.TIDY_LOCK)
            if held.locks.enter_context(lock.try_acquire(peer.folder)):
                self._ticks[peer.folder] = held
                return True
            held.locks.close()
            if not was_tidying:
                break
            self.finish()  # The other process may be waiting for one of these locks.
            sleep_ms(_LOCK_RETRY_MS)
        return False

    def begin(self, peer: LocalPeer) -> None:
        """Tell other processes that a locked tick has its last writes left, so that they wait."""
        held = self._ticks[peer.folder]
        if peer.folder is not None and not held.is_marked:
            held.is_marked = held.locks.enter_context(lock.hold_lock(peer.folder, lock.TIDY_LOCK))

    def postpone(
        self,
        peer: LocalPeer,
        lane: str,
        step: Callable[[], object],
        repeat: Callable[[], object],
        is_outdated: Callable[[], bool],
    ) -> None:
        """Run a step of a locked tick, but make its changes to the peer's own folder later.

        Args:
            peer: The peer, whose shared folder is a network drive.
            lane: The steps of one lane are written in order.
            step: Makes the changes.
            repeat: Called, still under the lock, if one of them has failed.
            is_outdated: Returns whether `repeat` is needed although they have succeeded.
        """
        drive = get_drive(peer.raw_share)
        assert drive is not None
        with drive.write_behind(layout.peer_folder(peer.name), lane, self._on_written) as batch:
            step()
        self._ticks[peer.folder].steps.append(_Step(lane, batch, repeat, is_outdated))

    def settle(self) -> None:
        """Complete the ticks whose writes have ended or are stuck; see `finish`."""
        for folder, held in list(self._ticks.items()):
            if not held.is_writing():
                self._finish_tick(folder)

    def finish(self, peer: LocalPeer | None = None) -> None:
        """Wait for the writes of one peer or of all, and release their locks.

        Raises:
            SomaError: A step has failed again. The other ticks are complete nevertheless.
        """
        errors = []
        for folder in [each for each in self._ticks if peer is None or each == peer.folder]:
            try:
                self._finish_tick(folder)
            except SomaError as error:
                errors.append(error)
        if errors:
            raise errors[0]

    def _finish_tick(self, folder: str | None) -> None:
        held = self._ticks[folder]
        try:
            for step in held.steps:
                _wait_for_batch(held.peer, step.batch)
                step.batch.run_callbacks()
            failed_lanes = {step.lane for step in held.steps if not step.batch.is_durable}
            for lane, step in {step.lane: step for step in held.steps}.items():
                # Only the latest step of a lane is current. The next tick deletes any older pages.
                if lane in failed_lanes or step.is_outdated():
                    step.repeat()
        except ShareError as error:
            record_failed_tick(held.peer, type(error).__name__, str(error))
            raise
        finally:
            self._release(folder)

    def _release(self, folder: str | None) -> None:
        held = self._ticks.pop(folder)
        for step in held.steps:
            step.batch.is_cancelled = True  # Nothing may be written without the lock.
        held.locks.close()


def _wait_for_batch(peer: LocalPeer, batch: Batch) -> None:
    if isinstance(peer.raw_share, WatchdogShare) and not batch.finished.is_set():
        with recording_hang(peer):
            peer.raw_share.run_operation("write", batch.folder, batch.wait)
    batch.wait()
