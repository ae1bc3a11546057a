"""Perform batches of writes in the background, while their caller goes on (SHARE-22).

The batches of one *lane* are written in order, and different lanes overlap. A batch stops at its
first error, and so do those that were built on it. Nothing is repaired here: the caller repeats the
work in the foreground, where errors are handled.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

from soma_protocol.errors import MissingError, ShareError
from soma_registry.drive.workers import Job, WorkerPool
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
        predecessor: The batch of its lane whose pending changes its caller could see.
        writer: The job that writes its lane, once it is submitted.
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
        self.predecessor: Batch | None = None
        self.writer: Job[None] | None = None

    def wait(self) -> None:
        """Wait until it has finished. If every worker is stuck, this thread writes its lane."""
        if self.writer is not None:
            self.writer.run()
        self.finished.wait()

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

    def open(self, folder: str, lane: str, on_finish: Callable[[], object]) -> Batch:
        """Return an empty batch that will follow those of a lane."""
        batch = Batch(folder, on_finish)
        with self._lock:
            batch.predecessor = self._lanes[lane][-1] if lane in self._lanes else None
        return batch

    def add(self, batch: Batch, path: str, data: bytes | None) -> None:
        """Append a change to a batch that has not been submitted."""
        batch.changes.append(change := (path, data))
        with self._lock:
            self._pending[path] = change, batch

    def submit(self, batch: Batch, lane: str) -> None:
        """Write a batch after the earlier ones of its lane."""
        with self._lock:
            batches = self._lanes.setdefault(lane, deque())
            batch.writer = batches[0].writer if batches else Job(partial(self._drain, lane))
            batches.append(batch)
            is_first = len(batches) == 1
        if is_first and batch.writer:
            self._pool.submit(batch.writer.run)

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
        batches, has_more = self._lanes[lane], True
        while has_more:
            batch = batches[0]
            try:
                if batch.predecessor is None or batch.predecessor.is_durable:
                    with suppress(ShareError):
                        batch.is_durable = all(self._apply(batch, each) for each in batch.changes)
            finally:
                self.close(batch)
                with self._lock:
                    batches.popleft()
                    if not (has_more := bool(batches)):
                        del self._lanes[lane]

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
        batch.changes, batch.predecessor = [], None
        batch.finished.set()
        batch.on_finish()
