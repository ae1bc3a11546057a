"""Opening a shared folder, and never waiting for one that is frozen.

Here alone is said which adapter of the port is meant. A process inside a dead network mount cannot
be interrupted, only ended. So a short look, by a command that would rather say less than wait, runs
in a thread that is left behind after `quick_look_seconds`; it reads, and at most makes a missing
folder anew. For all other work `watch` starts a thread that ends the process (exit 5) when one
operation in the shared folder has not returned in time; whatever was committed stays, and the next
tick goes on from there.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, TextIO, TypeVar

from peer.core.clock import Clock, Entropy, SystemEntropy
from peer.storage.paths import is_nats_url
from soma_protocol import canonical
from soma_protocol.errors import ShareError, ShareUnavailableError, UsageError
from soma_registry import steward_documents
from soma_registry.folder import FolderShare
from soma_registry.interface import Entry, Rank, ReportsProgress, Share

if TYPE_CHECKING:
    from soma_registry.nats import NatsShare, StreamWatcher

T = TypeVar("T")
DEFAULT_TIMEOUT_S = 5.0


def call_with_timeout(operation: Callable[[], T], timeout_s: float | None = None) -> T:
    """What `look` returns; the ShareError that it raises, or ShareUnavailableError in the end."""
    found: list[T] = []
    faults: list[ShareError] = []

    def work() -> None:
        try:
            found.append(operation())
        except ShareError as error:
            faults.append(error)

    thread = threading.Thread(target=work, name="quick look", daemon=True)
    thread.start()
    thread.join(DEFAULT_TIMEOUT_S if timeout_s is None else timeout_s)
    if found:
        return found[0]
    raise faults[0] if faults else ShareUnavailableError("the shared folder does not answer")


def open_share(path: str, writer: str, entropy: Entropy | None = None) -> Share:
    """The shared folder at a path; nothing is touched before it is used."""
    if is_nats_url(path):
        return _import_nats_backend()(path)
    source = entropy or SystemEntropy()
    return FolderShare(path, writer, lambda: canonical.encode_base32(source.random_bytes(10)))


def create_share(path: str, writer: str, entropy: Entropy) -> Share:
    """A folder to become a shared folder; it is made where only itself is missing."""
    if is_nats_url(path):
        return _import_nats_backend().create(path)
    return FolderShare.create(
        path, writer, lambda: canonical.encode_base32(entropy.random_bytes(10))
    )


def watch_stream(path: str, on_change: Callable[[], None]) -> StreamWatcher:
    """Who calls `hint` when something is written to a stream."""
    from soma_registry.nats import StreamWatcher

    return StreamWatcher(path, on_change)


def get_stream_info(path: str) -> dict[str, Any]:
    """See `NatsShare.info`."""
    return _import_nats_backend()(path).info()


def _import_nats_backend() -> type[NatsShare]:
    """The adapter, with asyncio, which no folder needs; UsageError without its package."""
    from importlib.util import find_spec

    from peer.core.version import format_install_command
    from soma_registry.nats import NatsShare

    if find_spec("nats") is None:
        raise UsageError(f"NATS needs one more package; run `{format_install_command('nats')}`")
    return NatsShare


def fetch_marker(path: str) -> bytes:
    """NETWORK.json of the shared folder at a path; ShareError where it cannot be had soon."""
    return call_with_timeout(partial(steward_documents.fetch_marker, open_share(path, "reader")))


MAX_STALL_MS = 60_000
DEFAULT_STALL_HINT = "the next tick goes on from here"  # what is true of most work
FAST_BATCH_MS = 1_000
MAX_BATCH_FILES = 32  # what took less may be asked for twice as much at one go


def _ignore_message(text: str) -> None:
    """Nobody wants to hear it."""


class WatchdogShare:
    """A shared folder whose operations leave a trace of progress."""

    def __init__(self, inner: Share, clock: Clock) -> None:
        self._clock = clock
        self._started_ms: int | None = None
        self.completed_operations = 0  # operations that returned, in whatever way
        self.stall_hint = DEFAULT_STALL_HINT
        self.current_operation = ""  # the newest operation, for whoever asks what it waits for
        self.on_fatal_stall: Callable[[str], None] = (
            _ignore_message  # called with what happened before the process ends itself
        )
        self.switch_backend(inner)

    def stalled_ms(self) -> int:
        """How long the operation under way has been going on; 0 where there is none."""
        began = self._started_ms
        return 0 if began is None else self._clock.monotonic_ms() - began

    def set_stall_hint(self, text: str) -> None:
        """What is true, should the process be ended from now on."""
        self.stall_hint = text

    def run_operation(self, verb: str, path: str, operation: Callable[[], T]) -> T:
        """Do something that may hang in the drive; that it returned is progress."""
        self.current_operation = f"{verb} {path}".rstrip()
        self._started_ms = self._clock.monotonic_ms()
        try:
            return operation()
        finally:
            self._started_ms = None
            self.completed_operations += 1

    def switch_backend(self, inner: Share) -> None:
        """Go on with another shared folder, for whoever holds or watches this one."""
        self._inner = inner
        if isinstance(inner, ReportsProgress):
            inner.on_progress = self.on_progress

    def read(self, path: str, bytes_max: int) -> bytes:
        """See `Share.read`."""
        return self.run_operation("read", path, lambda: self._inner.read(path, bytes_max))

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        """See `Share.read_many`: in parts, because a drive that answers slowly is not frozen."""
        results: list[bytes | ShareError | None] = []
        size = 1
        while len(results) < len(paths):
            part = slice(len(results), len(results) + size)
            some = paths[part]
            knew = None if known is None else known[part]
            began = self._clock.monotonic_ms()
            results += self.run_operation(
                "read", some[0], partial(self._read_batch, some, bytes_max, knew)
            )
            quick = self._clock.monotonic_ms() - began < FAST_BATCH_MS
            size = min(2 * size, MAX_BATCH_FILES) if quick else 1
        return results

    def _read_batch(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None
    ) -> list[bytes | ShareError | None]:
        return self._inner.read_many(paths, bytes_max, known)

    def read_range(self, path: str, offset: int, bytes_max: int) -> bytes:
        """See `Share.read_part`."""
        return self.run_operation(
            "read", path, lambda: self._inner.read_range(path, offset, bytes_max)
        )

    def list_entries(self, folder: str, names_max: int, rank: Rank | None = None) -> list[Entry]:
        """See `Share.entries`."""
        return self.run_operation(
            "list", folder, lambda: self._inner.list_entries(folder, names_max, rank)
        )

    def list_names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        """See `Share.names`."""
        return self.run_operation(
            "list", folder, lambda: self._inner.list_names(folder, names_max, rank)
        )

    def on_progress(self) -> None:
        """The operation under way goes on: every name of a listing is progress."""
        if (
            self._started_ms is not None
        ):  # the shared folder may also be used by somebody else than me
            self._started_ms = self._clock.monotonic_ms()

    def write(self, path: str, data: bytes) -> None:
        """See `Share.place`."""
        self.run_operation("write", path, lambda: self._inner.write(path, data))

    def write_chunks(self, path: str, parts: Iterable[bytes]) -> None:
        """See `Share.place_file`: every part is progress."""
        self.run_operation(
            "write", path, lambda: self._inner.write_chunks(path, self._report_each_chunk(parts))
        )

    def _report_each_chunk(self, parts: Iterable[bytes]) -> Iterator[bytes]:
        for part in parts:
            self.on_progress()
            yield part

    def remove(self, path: str) -> None:
        """See `Share.remove`."""
        self.run_operation("remove", path, lambda: self._inner.remove(path))

    def remove_many(self, folder: str, names: Sequence[str]) -> int:
        """See `Share.clear`."""
        return self.run_operation("clear", folder, lambda: self._inner.remove_many(folder, names))

    def make_folder(self, path: str, shared: bool = False) -> None:
        """See `Share.make_folder`."""
        self.run_operation("make", path, lambda: self._inner.make_folder(path, shared))


class DeadlineShare(WatchdogShare):
    """A shared folder for somebody who waits: from `until_ms` of the clock on it counts as away."""

    def __init__(self, inner: Share, clock: Clock, deadline_ms: int) -> None:
        super().__init__(inner, clock)
        self._deadline_ms = deadline_ms

    def run_operation(self, verb: str, path: str, operation: Callable[[], T]) -> T:
        """As above, for as long as there is time; a write that is left behind is as one killed."""
        left_ms = self._deadline_ms - self._clock.monotonic_ms()
        return call_with_timeout(
            lambda: super(DeadlineShare, self).run_operation(verb, path, operation),
            max(left_ms, 0) / 1000,
        )


def start_watchdog(share: Share, clock: Clock) -> WatchdogShare:
    """The same share, in a process that ends itself when the shared folder freezes."""
    watched = WatchdogShare(share, clock)
    thread = threading.Thread(
        target=_exit_when_stalled, args=(watched,), name="share-deadline", daemon=True
    )
    thread.start()
    return watched


def _exit_when_stalled(share: WatchdogShare) -> None:
    pause = threading.Event()
    while share.stalled_ms() < MAX_STALL_MS:
        pause.wait(1.0)
    waited = f"{MAX_STALL_MS // 1000} s ({share.current_operation})"
    text = f"the shared folder has not answered for {waited}; {share.stall_hint}"
    stderr: TextIO | None = sys.stderr  # None where no console is, as under pythonw
    if stderr is not None:
        with suppress(OSError, ValueError):  # a full disk, a closed stream: it ends all the same
            stderr.write(f"peer: {text}\n")
            stderr.flush()
    share.on_fatal_stall(text)
    # Nothing gentler works: a thread inside a frozen mount never returns.
    os._exit(5)
