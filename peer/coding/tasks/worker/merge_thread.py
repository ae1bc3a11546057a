"""Run the merge queues beside a worker's slot, so that neither waits for the other."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from threading import Condition

from peer.bus.health.crash_log import log_crash
from peer.coding.tasks.dispatch.launcher import list_free_merge_queues, start_parallel_worker
from peer.home.local_peer import LocalPeer, open_peer


class MergeQueueThread:
    """A thread that runs the merge queues whenever it is woken, with its own view of the peer.

    Only the thread that created it may call its methods.
    """

    def __init__(self, peer: LocalPeer, after_step: Callable[[LocalPeer], None]) -> None:
        """Prepare the thread, which starts only when there is work for it.

        Args:
            peer: The local peer. A peer that runs in memory has no merge queues to run.
            after_step: Called in the thread after each step, with the thread's own context.
        """
        self._peer = peer
        self._after_step = after_step
        self._condition = Condition()
        self._executor = ThreadPoolExecutor(1, "merge-queues")
        self._future: Future[None] | None = None
        self._has_ended = False
        self._has_work = False
        self._is_running = False
        self._has_progressed = False
        self._is_slot_idle = False
        self._is_stopping = False

    @property
    def is_busy(self) -> bool:
        """Whether the thread is running a step or is about to."""
        return self._has_work or self._is_running

    def wake(self) -> None:
        """Let the thread run if a merge queue has work that no other worker is doing."""
        if self._peer.folder is None or not list_free_merge_queues(self._peer):
            return
        with self._condition:
            self._has_work = True
            self._condition.notify_all()
        if self._future is None:
            # The worker may learn of a crash only after a long attempt.
            self._future = self._executor.submit(log_crash(self._peer, "merge thread")(self._run))

    def wait_for_step(self) -> bool:
        """Wait until a step has ended since the last call; return False if none will.

        An error that has ended the thread is raised here.
        """
        with self._condition:
            self._is_slot_idle = True
            self._condition.wait_for(
                lambda: self._has_ended or self._has_progressed or not self.is_busy
            )
            self._is_slot_idle = False
            has_progressed = self._has_progressed
            self._has_progressed = False
        if self._has_ended and self._future is not None:
            self._future.result()
        return has_progressed

    def stop(self) -> None:
        """End the thread. A step that it abandons is repeated by the next worker."""
        with self._condition:
            self._is_stopping = True
            self._condition.notify_all()
        self._executor.shutdown()

    def _run(self) -> None:
        try:
            peer = open_peer(self._peer.folder or "", self._peer.identity, clock=self._peer.clock)
            try:
                while self._wait_for_work():
                    from peer.coding.code.queue.merge_queue import run_merge_queues

                    run_merge_queues(peer, lambda: self._end_step(peer), lambda: self._is_stopping)
            finally:
                peer.home.close()
        finally:
            with self._condition:
                self._has_ended = True
                self._condition.notify_all()

    def _wait_for_work(self) -> bool:
        with self._condition:
            self._is_running = False
            self._condition.notify_all()
            self._condition.wait_for(lambda: self._has_work or self._is_stopping)
            self._has_work = False
            self._is_running = not self._is_stopping
            return self._is_running

    def _end_step(self, peer: LocalPeer) -> None:
        with self._condition:
            self._has_progressed = True
            is_slot_idle = self._is_slot_idle
            self._condition.notify_all()
        if not is_slot_idle:  # The worker cannot attend to the tasks that the step has released.
            self._after_step(peer)
            start_parallel_worker(peer)
