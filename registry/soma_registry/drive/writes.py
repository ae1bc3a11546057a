"""Perform batches of writes in the background, while their caller goes on (SHARE-22).

The batches of one *lane* are written in order, and different lanes overlap. A batch stops at its
first error, and repairs nothing: its caller repeats the work in the foreground, where errors are
handled.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

from soma_protocol.errors import MissingError, ShareError
from soma_registry.drive.workers import WorkerPool
from soma_registry.folder import FolderShare

_CHUNK_BYTES = 1 << 20
Change = tuple[str, bytes | None]  # A path and its new content, or None for its removal.


class Batch:
    """The writes and removals of one `DriveShare.write_behind` block.

    Attributes:
        folder: The folder whose changes it collects.
        changes: Those changes, in order.
        callbacks: The functions that `after_batch` was given.
        finished: Set once nothing more will be written.
        progress_count: It grows as long as the drive accepts the changes.
        is_durable: Whether every change was made.
        is_cancelled: Set it to drop the changes that have not begun.
    """

    def __init__(self, folder: str, on_finish: Callable[[], object]) -> None:
        self.folder = folder
        self.changes: list[Change] = []
        self.callbacks: list[Callable[[bool], None]] = []
        self.finished = threading.Event()
        self.progress_count = 0
        self.is_durable = False
        self.is_cancelled = False
        self.on_finish = on_finish

    def iter_chunks(self, data: bytes) -> Iterator[bytes]:
        """Yield a file in pieces, so that a slow drive is not taken for a hung one."""
        for start in range(0, len(data), _CHUNK_BYTES):
            self.progress_count += 1
            yield data[start : start + _CHUNK_BYTES]

    def run_callbacks(self) -> None:
        """Report the outcome to each callback once, in the calling thread."""
        while self.callbacks:
            self.callbacks.pop(0)(self.is_durable)


class WriteQueue:
    """The changes that have been accepted, but not made yet."""

    def __init__(
        self, share: FolderShare, pool: WorkerPool, on_change: Callable[[str, bytes | None], None]
    ) -> None:
        """Create an empty queue, which calls `on_change` as `ReadCache.replace` describes."""
        self._share = share
        self._pool = pool
        self._on_change = on_change
        self._lanes: dict[str, deque[Batch]] = {}
        self._pending: dict[str, tuple[Change, Batch]] = {}  # The latest change of each path.
        self._lock = threading.Lock()

    def add(self, batch: Batch, path: str, data: bytes | None) -> None:
        """Append a change to a batch that has not been submitted."""
        batch.changes.append(change := (path, data))
        with self._lock:
            self._pending[path] = change, batch

    def submit(self, batch: Batch, lane: str) -> None:
        """Write a batch after the earlier ones of its lane."""
        with self._lock:
            is_idle = lane not in self._lanes
            self._lanes.setdefault(lane, deque()).append(batch)
        if is_idle:
            self._pool.submit(partial(self._drain, lane))

    def find(self, path: str) -> Change | None:
        """Return the pending change of a path, if there is one."""
        entry = self._pending.get(path)
        return entry and entry[0]

    def list_below(self, path: str) -> list[tuple[Change, Batch]]:
        """Return the pending changes of a path and of all that it contains."""
        with self._lock:
            return [
                entry for key, entry in self._pending.items() if f"{key}/".startswith(f"{path}/")
            ]

    def _drain(self, lane: str) -> None:
        while True:
            with self._lock:
                if not self._lanes[lane]:
                    del self._lanes[lane]
                    return
                batch = self._lanes[lane].popleft()
            try:
                with suppress(ShareError):
                    batch.is_durable = all(self._apply(batch, change) for change in batch.changes)
            finally:
                self.close(batch)

    def _apply(self, batch: Batch, change: Change) -> bool:
        path, data = change
        if batch.is_cancelled:
            return False
        self._share.on_progress()
        batch.progress_count += 1
        written = None
        try:
            if data is None:
                with suppress(MissingError):
                    self._share.remove(path)
            else:
                self._share.write_chunks(path, batch.iter_chunks(data))
                written = data
        finally:
            self._on_change(path, written)
        return True

    def close(self, batch: Batch) -> None:
        """End a batch, whose remaining changes are never made."""
        with self._lock:
            for change in batch.changes:
                if self.find(change[0]) is change:
                    del self._pending[change[0]]
        batch.changes = []
        batch.finished.set()
        batch.on_finish()
