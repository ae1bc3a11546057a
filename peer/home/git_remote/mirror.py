"""The home's copy of a git remote's ref, which all of its identities and processes share.

The mirror is only a cache: if it is damaged, it is deleted and fetched again. One process at a time
fetches or pushes, under a file lock. Reading needs no lock, because objects never change.

    git/HASH/lock
             mirror/refs/tip    the last commit that was fetched or pushed; its mtime says when
             mirror/pause       the end of the backoff after a rate limit or an oversized fetch
             uploads/, transfers/   see `large_files`
"""

from __future__ import annotations

import math
import os
import re
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import lru_cache
from hashlib import sha256
from pathlib import Path

from peer.home import lock
from peer.home.clock import SystemClock, SystemEntropy, sleep_ms
from peer.home.git_remote.backoff import pausing_after
from peer.home.git_remote.errors import REPAIR_ADVICE
from peer.home.git_remote.large_files import LargeFiles
from peer.home.git_remote.repository import (
    FetchTooLargeError,
    ObjectReader,
    Repository,
    converting_local_errors,
)
from peer.home.storage.paths import make_private_folder
from peer.platform.deletion import delete_tree
from peer.platform.temporary import open_temporary_directory
from soma_registry.git.objects import MAX_OBJECT_BYTES, read_commit
from soma_registry.git.remote import (
    GitError,
    InvalidRefError,
    MissingObjectError,
    PushRefusedError,
    RateLimitError,
)
from soma_registry.git.url import parse_git_location

MAX_MIRROR_BYTES = 1024 * 1024 * 1024
MAX_PACKS = 50  # Each fetch adds one.
_LOCK_TIMEOUT_MS = 60_000
_LOCK_RETRY_MS = 20
_TIP = "refs/tip"


@lru_cache(maxsize=8)
def open_mirror(location: str, home: str | None) -> RemoteMirror:
    """Return this process's mirror of a remote, so that the steps of a command share one fetch.

    Args:
        location: `URL` or `URL#REF`.
        home: The `PEER_HOME` directory, or None for a temporary mirror.

    Raises:
        UsageError: The location is invalid.
    """
    parse_git_location(location)
    if home is not None:
        name = sha256(location.encode()).hexdigest()[:16]
        return RemoteMirror(location, Path(os.path.abspath(home), "git", name))
    cleanup = ExitStack()
    with converting_local_errors():
        folder = cleanup.enter_context(open_temporary_directory("peer-git-"))
    return RemoteMirror(location, Path(folder), cleanup=cleanup)


def _delete_mirror(cleanup: ExitStack, readers: dict[bool, ObjectReader]) -> None:
    for reader in readers.values():  # Windows cannot delete the files that they have open.
        reader.close()
    cleanup.close()


class RemoteMirror:
    """The `Remote` that runs git; see that interface for the methods."""

    def __init__(self, location: str, folder: Path, *, cleanup: ExitStack | None = None) -> None:
        self._folder = folder
        self._clock = SystemClock()
        self._synced_ms = -math.inf  # The monotonic time of this process's last fetch or push.
        self._transfer_lock = threading.RLock()
        self._holds_file_lock = False
        self._reader_lock = threading.RLock()
        self._readers: dict[bool, ObjectReader] = {}  # By whether they return content.
        self.unchanged_fetches = 0
        self.location = parse_git_location(location)
        self.repository = Repository(folder / "mirror", self.location)
        self.large_files = LargeFiles(folder, self.repository, self._clock)
        if cleanup is not None:
            weakref.finalize(self, _delete_mirror, cleanup, self._readers)

    @property
    def on_progress(self) -> Callable[[], object]:
        """The callback that shows that a transfer is still running."""
        return self.repository.on_progress

    @on_progress.setter
    def on_progress(self, callback: Callable[[], object]) -> None:
        self.repository.on_progress = callback

    @contextmanager
    def lock(self) -> Iterator[None]:
        """Wait for the home's other transfers, and create the mirror if it is missing."""
        with self._transfer_lock, converting_local_errors():
            if self._holds_file_lock:
                yield
                return
            with self._lock_file():
                self.repository.initialize()
                self._holds_file_lock = True
                try:
                    yield
                finally:
                    self._holds_file_lock = False

    def fetch(self) -> str:
        """Update the mirror, and return the id of the ref's commit."""
        with self._transfer():
            if self.repository.measure_packs() <= MAX_MIRROR_BYTES:
                with suppress(MissingObjectError):
                    return self._fetch_once()
            self.discard_mirror()
            return self._fetch_once()

    def push(
        self, commit: str, expected: str, objects: Mapping[str, bytes], unused: Sequence[str] = ()
    ) -> None:
        """Move the ref if it is at the expected commit; see `Remote.push`."""
        ref = self.location.ref
        refspecs = [f"{commit}:{ref}", *(f":{self.large_files.get_ref(old)}" for old in unused)]
        with self._transfer():
            self.repository.store_objects(objects)
            try:
                self.repository.push(refspecs, f"--force-with-lease={ref}:{expected}")
            except MissingObjectError:
                self.discard_mirror()
                raise
            except PushRefusedError:
                self.large_files.mark_refused(unused)
                raise
            self.large_files.untrack(unused)
            self._set_tip(commit)

    def get_mirrored_tip(self) -> str | None:
        """Return the id of the commit that this home last fetched or pushed, if any."""
        with suppress(OSError):
            if match := re.match(rb"[0-9a-f]{40}", (self.repository.path / _TIP).read_bytes()):
                return match[0].decode()
        return None

    def get_mirror_age_ms(self, *, any_process: bool) -> float:
        """Return the time since this process, or any, last fetched or pushed."""
        age_ms = self._clock.monotonic_ms() - self._synced_ms
        if any_process:
            with suppress(OSError):
                written_ms = (self.repository.path / _TIP).stat().st_mtime * 1000
                return min(age_ms, abs(self._clock.wall_ms() - written_ms))
        return age_ms

    def get_object_size(self, object_id: str) -> int:
        """Return the size in bytes of an object in the mirror."""
        return self._query(object_id, with_content=False)[1]

    def read_object(self, object_id: str, kind: str) -> bytes:
        """Read an object; raise `InvalidRefError` if it is not of this kind or is too large."""
        actual_kind, size, _ = self._query(object_id, with_content=False)
        if actual_kind != kind or size > MAX_OBJECT_BYTES:
            raise InvalidRefError(
                f"the git remote has a malformed or oversized {kind}", REPAIR_ADVICE
            )
        return self._query(object_id, with_content=True)[2]

    def discard_mirror(self) -> None:
        """Replace the mirror by an empty one."""
        with self.lock():
            self.close_readers()
            delete_tree(str(self.repository.path))
            self.repository.initialize()

    def back_off(self, max_ms: int) -> None:
        """Sleep for a random time of up to `max_ms`."""
        sleep_ms(max_ms * SystemEntropy().random_bytes(1)[0] // 255)

    def close_readers(self) -> None:
        """End the processes that read objects. The next read starts them again."""
        with self._reader_lock:
            while self._readers:
                self._readers.popitem()[1].close()

    @contextmanager
    def _lock_file(self) -> Iterator[None]:
        make_private_folder(str(self._folder))
        for _ in range(_LOCK_TIMEOUT_MS // _LOCK_RETRY_MS):
            with lock.try_acquire(str(self._folder)) as acquired:
                if acquired:
                    yield
                    return
            self.on_progress()
            sleep_ms(_LOCK_RETRY_MS)
        raise GitError("another process is still waiting for the git remote", "try again later")

    @contextmanager
    def _transfer(self) -> Iterator[None]:
        """Hold the lock for one request, with exponential backoff after costly failures."""
        with self.lock():
            self._synced_ms = -math.inf
            with pausing_after(self.repository, self._clock, RateLimitError, FetchTooLargeError):
                yield
            self._synced_ms = self._clock.monotonic_ms()

    def _fetch_once(self) -> str:
        try:
            tip = self.repository.fetch(self.location.ref)
        except InvalidRefError:
            self._prune()
            raise
        self._set_tip(tip)
        return tip

    def _set_tip(self, tip: str) -> None:
        previous = self.get_mirrored_tip()
        if tip == previous:
            os.utime(self.repository.path / _TIP)
            self.unchanged_fetches += 1
            return
        self.unchanged_fetches = 0
        since_ms = read_commit(self, tip).since_ms
        self.repository.write_file(_TIP, f"{tip}\n".encode())
        # Erased content must not outlive the remote's history here.
        was_truncated = previous is not None and read_commit(self, previous).since_ms != since_ms
        if was_truncated or len(list(self.repository.path.glob("objects/pack/*.pack"))) > MAX_PACKS:
            self._prune()

    def _prune(self) -> None:
        """Combine the packs, and delete every object that the tip does not need."""
        self.close_readers()
        self.large_files.delete_leftovers()
        try:
            self.repository.run(["repack", "-a", "-d", "-n"])
            self.repository.run(["prune", "--expire=now"])
        except GitError:
            self.discard_mirror()

    def _query(self, object_id: str, *, with_content: bool) -> tuple[str, int, bytes]:
        with self._reader_lock, converting_local_errors():
            if with_content not in self._readers:
                reader = ObjectReader(self.repository, with_content=with_content)
                self._readers[with_content] = reader
            try:
                return self._readers[with_content].read(object_id)
            except MissingObjectError:
                self.close_readers()
                raise
