"""The `Share` and the `Batching` of a network drive.

Outside a snapshot and a `write_behind` block, it reads and writes like the directory that it wraps.
One thread at a time may open those blocks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from soma_protocol.errors import ShareError
from soma_registry import layout
from soma_registry.batch import NoBatching
from soma_registry.drive.loopback import Loopback
from soma_registry.drive.reads import Listing, ReadCache
from soma_registry.drive.workers import Job, get_pool
from soma_registry.drive.writes import Batch, WriteQueue
from soma_registry.folder import FolderShare
from soma_registry.interface import (
    Entry,
    Rank,
    check_folder,
    is_listed,
    make_missing_error,
    make_oversized_error,
    read_sequentially,
    select_names,
    split_path,
)


class DriveShare(NoBatching):
    """A `Share` whose operations overlap. The methods without a docstring follow `Share`.

    Attributes:
        batching: The share itself; see `soma_registry.batch`.
        drive: The share itself, as `get_drive` finds it below any wrappers.
    """

    reads_in_bulk = True

    def __init__(
        self, folder: FolderShare, monotonic_ms: Callable[[], int], loopback: Loopback | None = None
    ) -> None:
        self._loopback = loopback
        self.batching = self.drive = self
        self._folder = folder
        self._pool = get_pool(folder.root)
        self._new_cache = partial(ReadCache, folder, self._pool, monotonic_ms)
        self._cache: ReadCache | None = None  # Set inside a snapshot.
        self._queue = WriteQueue(folder, self._pool, self._record_change)
        self._batch: Batch | None = None  # Set inside `write_behind`.
        self._started_writes: dict[tuple[str, bytes], Job[None]] = {}

    @property
    def on_progress(self) -> Callable[[], object]:
        """The callback that shows that a long operation is going on; see `ReportsProgress`."""
        return self._folder.on_progress

    @on_progress.setter
    def on_progress(self, callback: Callable[[], object]) -> None:
        self._folder.on_progress = callback

    @contextmanager
    def snapshot(self, *, allow_cached: bool = False) -> Iterator[None]:
        """Read each file and folder once in the block. A nested block shares the outer one's."""
        if self._cache is not None:
            yield
            return
        self._cache = cache = self._new_cache()
        try:
            yield
        finally:
            self._cache = None
            cache.forget()
            self._started_writes.clear()

    def prefetch(self, keys: Iterable[str]) -> None:
        """Start to read files, and folders whose paths end in `/`, for the current snapshot."""
        if cache := self._cache:
            cache.prefetch(keys)

    def prefetch_entries(self, folder: str, select: Callable[[list[str]], Iterable[str]]) -> None:
        """Start to list a folder, and then to read the keys that another thread selects for it."""
        if cache := self._cache:
            cache.prefetch_entries(folder, select)

    def start_write(self, path: str, data: bytes) -> None:
        """Start a write. A `write` of the same bytes in this snapshot waits for its outcome."""
        if self._cache:
            self._started_writes[path, data] = self._pool.start(
                partial(self._folder.write, path, data)
            )

    def forget(self, *keys: str) -> None:
        """Drop what the snapshot has read of some keys, because it is known to be out of date."""
        if cache := self._cache:
            cache.forget(keys.__contains__)

    @contextmanager
    def write_behind(
        self, folder: str, lane: str, on_finish: Callable[[], object]
    ) -> Iterator[Batch]:
        """Collect the block's changes in a folder, and make them in the background afterwards.

        The caller must wait for the batch that is yielded, and then run its callbacks.

        Args:
            folder: Writes and removals elsewhere are made at once.
            lane: The name under which batches are written in order. A path must keep to one lane.
            on_finish: Called from any thread when the batch has finished.
        """
        lane = f"{folder} {lane}"
        self._batch = batch = self._queue.open(folder, lane, on_finish)
        try:
            yield batch
        except BaseException:  # Drop the collected changes on an interrupt too.
            self._queue.close(batch)
            batch.run_callbacks()
            raise
        finally:
            self._batch = None
        self._queue.submit(batch, lane)

    def after_batch(self, callback: Callable[[bool], None]) -> None:
        """Report the outcome of a `write_behind` block; see `Batching.after_batch`."""
        if self._batch is None:
            callback(True)
        else:
            self._batch.callbacks.append(callback)

    def loop_back(self, path: str, data: bytes) -> None:
        """Let this machine's processes read a page before the `write` that must follow ends."""
        if loopback := self._find_loopback(path.rpartition("/")[0]):
            loopback.put(path, data)

    def has_loopback_page(self, folder: str) -> bool:
        """Return whether a process of this machine has just looped back a page for an inbox."""
        return bool((loopback := self._find_loopback(folder)) and loopback.list_sizes(folder))

    def _find_loopback(self, folder: str) -> Loopback | None:
        return self._loopback if layout.is_inbox_folder(folder) else None

    def read(self, path: str, bytes_max: int) -> bytes:
        split_path(path)
        if change := self._queue.find(path):
            if (data := change[1]) is None:
                raise make_missing_error(path)
        elif (data := self._read_nearby(path, bytes_max)) is None:
            return self._folder.read(path, bytes_max)
        if len(data) > bytes_max:
            raise make_oversized_error(path, bytes_max)
        return data

    def _read_nearby(self, path: str, bytes_max: int) -> bytes | None:
        loopback, cache = self._find_loopback(path.rpartition("/")[0]), self._cache
        content = (loopback and loopback.read(path)) or (cache and cache.get(path, bytes_max))
        return content if isinstance(content, bytes) else None

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        for path in paths:
            split_path(path)
        jobs = {}
        if cache := self._cache:
            cache.prefetch(paths)
        else:
            jobs = {path: self._pool.start(partial(self.read, path, bytes_max)) for path in paths}

        def take(path: str, bytes_max: int) -> bytes:
            self.on_progress()
            return jobs[path].wait() if jobs else self.read(path, bytes_max)

        return read_sequentially(take, paths, bytes_max, known)

    def read_range(self, path: str, offset: int, bytes_max: int) -> bytes:
        if change := self._queue.find(path):
            return self.read(path, len(change[1] or b""))[offset : offset + bytes_max]
        return self._folder.read_range(path, offset, bytes_max)

    def list_names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        if listing := self._get_listing(folder):
            return select_names(listing.names, names_max, rank, is_listed)
        self._wait_for_changes(folder)
        return self._folder.list_names(folder, names_max, rank)

    def list_entries(self, folder: str, names_max: int, rank: Rank | None = None) -> list[Entry]:
        if (listing := self._get_listing(folder)) and (sizes := listing.sizes) is not None:
            names = select_names(listing.names, names_max, rank, is_listed)
            return [Entry(name, sizes[name]) for name in names]
        self._wait_for_changes(folder)
        return self._folder.list_entries(folder, names_max, rank)

    def _get_listing(self, folder: str) -> Listing | None:
        """Return a folder's listing with the pending changes, or None to ask the drive."""
        check_folder(folder)
        pending = self._queue.list_below(folder)  # A change may finish during the listing.
        loopback = self._find_loopback(folder)
        changes: dict[str, int | None] = {**loopback.list_sizes(folder)} if loopback else {}
        cache = self._cache or (self._new_cache() if pending or changes else None)
        if cache is None or not isinstance(listing := cache.get(f"{folder}/"), Listing):
            return None
        for (path, data), _ in pending:
            if path.rpartition("/")[0] == folder:
                changes[path.rpartition("/")[2]] = None if data is None else len(data)
        written = {name: size for name, size in changes.items() if size is not None}
        names = [*(name for name in listing.names if name not in changes), *written]
        return Listing(names, None if listing.sizes is None else listing.sizes | written)

    def write(self, path: str, data: bytes) -> None:
        if batch := self._find_batch(path):
            self._queue.add(batch, path, data)
            return
        try:
            with self._changing(path):
                if job := self._started_writes.pop((path, data), None):
                    job.wait()
                else:
                    self._folder.write(path, data)
        except ShareError:
            self._discard_loopback(path)  # Or the page would look delivered.
            raise

    def write_chunks(self, path: str, parts: Iterable[bytes]) -> None:
        if self._find_batch(path):
            self.write(path, b"".join(parts))
            return
        with self._changing(path):
            self._folder.write_chunks(path, parts)

    def remove(self, path: str) -> None:
        batch = self._find_batch(path)
        self._discard_loopback(path)
        if batch:
            self._queue.add(batch, path, None)
            return
        with self._changing(path):
            self._folder.remove(path)

    def remove_many(self, folder: str, names: Sequence[str]) -> int:
        with self._changing(folder):
            return self._folder.remove_many(folder, names)

    def make_folder(self, path: str, shared: bool = False) -> None:
        try:
            self._folder.make_folder(path, shared)
        finally:
            if cache := self._cache:
                cache.forget()  # Any of its parents may be new.

    def _discard_loopback(self, path: str) -> None:
        if loopback := self._find_loopback(path.rpartition("/")[0]):
            loopback.discard(path)

    def _find_batch(self, path: str) -> Batch | None:
        split_path(path)
        batch = self._batch
        return batch if batch and path.startswith(f"{batch.folder}/") else None

    @contextmanager
    def _changing(self, path: str) -> Iterator[None]:
        """Let a change follow the pending ones of its path, and outdate what was read before it."""
        self._wait_for_changes(path)
        try:
            yield
        finally:
            self._record_change(path, None)
            if cache := self._cache:
                cache.forget(lambda key: key.startswith(f"{path}/") or not path)

    def _wait_for_changes(self, path: str) -> None:
        for _, batch in self._queue.list_below(path):
            if batch is not self._batch:
                batch.wait()

    def _record_change(self, path: str, data: bytes | None) -> None:
        if cache := self._cache:
            cache.replace(path, data)
