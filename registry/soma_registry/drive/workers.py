"""Run calls in a bounded number of threads.

The threads are daemons, and end when the queue is empty. `concurrent.futures` would join its own at
exit, which never returns once a drive hangs, and its import would slow every command.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from functools import cache

from soma_protocol.errors import SomaError
from soma_registry.platform import get_open_file_limit

MAX_IN_FLIGHT = 64  # For each process and drive. A Linux NFS client has this many session slots.
_FILES_PER_OPERATION = 8  # The deepest path keeps seven open.


class Job[T]:
    """A call that runs once, in a worker or else in the first thread that waits for it."""

    def __init__(self, work: Callable[[], T]) -> None:
        self._work = work
        self._claim = threading.Lock()
        self._finished = threading.Event()
        self._results: list[T] = []
        self._error: Exception = RuntimeError("a worker has crashed; see its traceback")

    def run(self) -> None:
        """Make the call, unless another thread has begun it."""
        if not self._claim.acquire(blocking=False):
            return
        try:
            self._results.append(self._work())
        except (OSError, SomaError) as error:
            self._error = error
        finally:
            self._finished.set()

    def wait(self) -> T:
        """Return the call's result, or raise its exception."""
        self.run()
        self._finished.wait()
        if not self._results:
            raise self._error
        return self._results[0]


class WorkerPool:
    """A queue of calls, of which a limited number run at a time."""

    def __init__(self, size: int) -> None:
        self._free_count = size
        self._queue = deque[Callable[[], object]]()
        self._lock = threading.Lock()

    def submit(self, work: Callable[[], object]) -> None:
        """Queue a call, which handles its own errors."""
        with self._lock:
            if not self._free_count:
                self._queue.append(work)
                return
            self._free_count -= 1
        threading.Thread(target=self._serve, args=(work,), name="drive", daemon=True).start()

    def start[T](self, work: Callable[[], T]) -> Job[T]:
        """Queue a call whose result or exception the caller will wait for."""
        job = Job(work)
        self.submit(job.run)
        return job

    def _serve(self, work: Callable[[], object]) -> None:
        while True:
            work()
            with self._lock:
                if not self._queue:
                    self._free_count += 1
                    return
                work = self._queue.popleft()


@cache
def get_pool(root: str) -> WorkerPool:
    """Return the workers for a shared folder. A hung drive thus blocks no other one."""
    return WorkerPool(min(MAX_IN_FLIGHT, max(get_open_file_limit() // _FILES_PER_OPERATION, 1)))
