"""Read files and listings ahead of their use, and keep them until a snapshot ends (SHARE-22).

A *key* is the path of a file, or that of a folder followed by `/`. The cache holds unverified
bytes, so each peer that shares it still verifies them itself. Whatever it lacks, the caller reads
in the usual way: a wrong guess or a failed read only costs time.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial

from soma_protocol import limits
from soma_protocol.errors import MissingError, ShareError
from soma_protocol.records import NamedTuple
from soma_registry import layout
from soma_registry.batch import SNAPSHOT_LIFETIME_MS
from soma_registry.drive.workers import Job, WorkerPool
from soma_registry.interface import Share, is_listed, make_oversized_error

ORDERS_LIFETIME_MS = 1_000  # For the listings that would show a halt (HALT-5).
MAX_FILE_BYTES = limits.steward_bytes_max
MAX_HELD_BYTES = 32 << 20
MAX_NAMES = 4_096  # Of one folder.
MAX_SIZED_NAMES = 1_024
_STEWARD_KEYS = (f"{layout.CHARTER}/", f"{layout.ORDERS}/")


class Listing(NamedTuple):
    """All names in a folder, even hidden ones, and the sizes of the visible ones if known."""

    names: list[str]
    sizes: dict[str, int | None] | None


Content = bytes | Listing


class _Read:
    """One read, which is queued, running or finished."""

    def __init__(self, fetch: Callable[[_Read], Content | None]) -> None:
        self.job = Job(partial(fetch, self))
        self.expires_ms = float("inf")
        self.size_bytes = 0


class ReadCache:
    """The reads of the current snapshot. Any thread may use it."""

    def __init__(self, share: Share, pool: WorkerPool, monotonic_ms: Callable[[], int]) -> None:
        self._share = share
        self._pool = pool
        self._monotonic_ms = monotonic_ms
        self._reads: dict[str, _Read] = {}
        self._held_bytes = 0
        self._lock = threading.Lock()

    def prefetch(self, keys: Iterable[str]) -> None:
        """Start the reads of those keys that are neither fresh nor under way."""
        for key in sorted(keys, key=lambda key: -key.count("/")):  # The longest walks begin first.
            read, is_new = self._find_or_add(key, MAX_FILE_BYTES)
            if is_new:
                self._pool.submit(partial(self._run_if_wanted, key, read))

    def prefetch_entries(self, folder: str, select: Callable[[list[str]], Iterable[str]]) -> None:
        """List a folder in the background, and prefetch the keys that its names lead to."""

        def follow() -> None:
            with suppress(MissingError):
                if isinstance(listing := self.get(f"{folder}/"), Listing):
                    self.prefetch(select(listing.names))

        self._pool.submit(follow)

    def get(self, key: str, bytes_max: int = MAX_FILE_BYTES) -> Content | None:
        """Return a key's content, or None if the caller has to read it. Raise only MissingError."""
        return self._find_or_add(key, bytes_max)[0].job.wait()

    def replace(self, path: str, data: bytes | None) -> None:
        """Record a change of a path: its new content, or None if that is unknown."""
        parent = path.rpartition("/")[0]
        with self._lock:
            for key in (path, f"{parent}/"):
                self._discard(key)
        if data is not None and path.endswith(layout.HEARTBEAT_FILE):  # Each next peer reads it.
            read = _Read(lambda read: self._keep(read, path, data))
            with self._lock:
                self._reads[path] = read
            read.job.run()

    def forget(self, is_affected: Callable[[str], bool] = lambda key: True) -> None:
        """Drop some keys or all, so that they are read again."""
        with self._lock:
            for key in [*filter(is_affected, self._reads)]:
                self._discard(key)

    def _discard(self, key: str) -> None:
        if read := self._reads.pop(key, None):
            self._held_bytes -= read.size_bytes

    def _find_or_add(self, key: str, bytes_max: int) -> tuple[_Read, bool]:
        with self._lock:
            read = self._reads.get(key)
            if read is not None and self._monotonic_ms() < read.expires_ms:
                return read, False
            self._discard(key)
            read = self._reads[key] = _Read(partial(self._fetch, key, bytes_max))
            return read, True

    def _run_if_wanted(self, key: str, read: _Read) -> None:
        if self._reads.get(key) is read:
            read.job.run()

    def _fetch(self, key: str, bytes_max: int, read: _Read) -> Content | None:
        content = None
        try:
            if self._has_room():
                is_folder = key.endswith("/")
                content = self._list(key) if is_folder else self._share.read(key, bytes_max)
        except MissingError:
            self._keep(read, key, None)
            raise
        except ShareError:
            pass  # The caller meets the error again, or finds that it has passed.
        return self._keep(read, key, content)

    def _has_room(self) -> bool:
        if self._held_bytes >= MAX_HELD_BYTES:
            now_ms = self._monotonic_ms()
            self.forget(lambda key: self._reads[key].expires_ms <= now_ms)
        return self._held_bytes < MAX_HELD_BYTES

    def _keep(self, read: _Read, key: str, content: Content | None) -> Content | None:
        # The age counts from the end of a read, so that a slow drive cannot expire it beforehand.
        lifetime_ms = ORDERS_LIFETIME_MS if key in _STEWARD_KEYS else SNAPSHOT_LIFETIME_MS
        with self._lock:
            read.expires_ms = self._monotonic_ms() + lifetime_ms
            if isinstance(content, bytes) and self._reads.get(key) is read:
                read.size_bytes = len(content)
                self._held_bytes += len(content)
        return content

    def _list(self, key: str) -> Listing:
        names: list[str] = []

        def collect(name: str) -> str:
            names.append(name)
            if len(names) > MAX_NAMES:
                raise make_oversized_error(key, MAX_NAMES)
            return name

        # NFS and SMB send the sizes with the names.
        limit = 1 if key in _STEWARD_KEYS else MAX_SIZED_NAMES
        sizes = dict(self._share.list_entries(key[:-1], limit, collect))
        return Listing(names, sizes if len(sizes) == sum(map(is_listed, names)) else None)
