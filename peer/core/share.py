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
from peer.storage.paths import is_stream
from protocol import canonical
from protocol.errors import ShareError, ShareUnavailableError, UsageError
from registry import steward_documents
from registry.folder import FolderShare
from registry.share import Entry, Moving, Rank, Share

if TYPE_CHECKING:
    from registry.nats import NatsShare, StreamHints

T = TypeVar("T")
quick_look_seconds = 5.0


def quick_look(look: Callable[[], T], seconds: float | None = None) -> T:
    """What `look` returns; the ShareError that it raises, or ShareUnavailableError in the end."""
    found: list[T] = []
    faults: list[ShareError] = []

    def work() -> None:
        try:
            found.append(look())
        except ShareError as error:
            faults.append(error)

    thread = threading.Thread(target=work, name="quick look", daemon=True)
    thread.start()
    thread.join(quick_look_seconds if seconds is None else seconds)
    if found:
        return found[0]
    raise faults[0] if faults else ShareUnavailableError("the shared folder does not answer")


def open_share(path: str, writer: str, entropy: Entropy | None = None) -> Share:
    """The shared folder at a path; nothing is touched before it is used."""
    if is_stream(path):
        return _nats()(path)
    source = entropy or SystemEntropy()
    return FolderShare(path, writer, lambda: canonical.b32(source.draw(10)))


def create_share(path: str, writer: str, entropy: Entropy) -> Share:
    """A folder to become a shared folder; it is made where only itself is missing."""
    if is_stream(path):
        return _nats().create(path)
    return FolderShare.create(path, writer, lambda: canonical.b32(entropy.draw(10)))


def stream_hints(path: str, hint: Callable[[], None]) -> StreamHints:
    """Who calls `hint` when something is written to a stream."""
    from registry.nats import StreamHints

    return StreamHints(path, hint)


def stream_info(path: str) -> dict[str, Any]:
    """See `NatsShare.info`."""
    return _nats()(path).info()


def _nats() -> type[NatsShare]:
    """The adapter, with asyncio, which no folder needs; UsageError without its package."""
    from importlib.util import find_spec

    from peer.core.version import how_to_install
    from registry.nats import NatsShare

    if find_spec("nats") is None:
        raise UsageError(f"NATS needs one more package; run `{how_to_install('nats')}`")
    return NatsShare


def fetch_marker(path: str) -> bytes:
    """NETWORK.json of the shared folder at a path; ShareError where it cannot be had soon."""
    return quick_look(partial(steward_documents.fetch_marker, open_share(path, "reader")))


stalled_ms_max = 60_000
NEXT_TICK = "the next tick goes on from here"  # what is true of most work
quick_ms, files_max = 1_000, 32  # what took less may be asked for twice as much at one go


def ignore(text: str) -> None:
    """Nobody wants to hear it."""


class WatchedShare:
    """A shared folder whose operations leave a trace of progress."""

    def __init__(self, inner: Share, clock: Clock) -> None:
        self._clock = clock
        self._began: int | None = None
        self.done = 0  # operations that returned, in whatever way
        self.then = NEXT_TICK
        self.doing = ""  # the newest operation, for whoever asks what it waits for
        self.last_words: Callable[[str], None] = (
            ignore  # called with what happened before the process ends itself
        )
        self.move_to(inner)

    def stalled_ms(self) -> int:
        """How long the operation under way has been going on; 0 where there is none."""
        began = self._began
        return 0 if began is None else self._clock.monotonic_ms() - began

    def foresee(self, text: str) -> None:
        """What is true, should the process be ended from now on."""
        self.then = text

    def during(self, what: str, path: str, work: Callable[[], T]) -> T:
        """Do something that may hang in the drive; that it returned is progress."""
        self.doing = f"{what} {path}".rstrip()
        self._began = self._clock.monotonic_ms()
        try:
            return work()
        finally:
            self._began = None
            self.done += 1

    def move_to(self, inner: Share) -> None:
        """Go on with another shared folder, for whoever holds or watches this one."""
        self._inner = inner
        if isinstance(inner, Moving):
            inner.moved = self.moved

    def read(self, path: str, bytes_max: int) -> bytes:
        """See `Share.read`."""
        return self.during("read", path, lambda: self._inner.read(path, bytes_max))

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        """See `Share.read_many`: in parts, because a drive that answers slowly is not frozen."""
        results: list[bytes | ShareError | None] = []
        size = 1
        while len(results) < len(paths):
            part = slice(len(results), len(results) + size)
            some, knew = paths[part], None if known is None else known[part]
            began = self._clock.monotonic_ms()
            results += self.during("read", some[0], partial(self._read, some, bytes_max, knew))
            quick = self._clock.monotonic_ms() - began < quick_ms
            size = min(2 * size, files_max) if quick else 1
        return results

    def _read(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None
    ) -> list[bytes | ShareError | None]:
        return self._inner.read_many(paths, bytes_max, known)

    def read_part(self, path: str, offset: int, bytes_max: int) -> bytes:
        """See `Share.read_part`."""
        return self.during("read", path, lambda: self._inner.read_part(path, offset, bytes_max))

    def entries(self, folder: str, names_max: int, rank: Rank | None = None) -> list[Entry]:
        """See `Share.entries`."""
        return self.during("list", folder, lambda: self._inner.entries(folder, names_max, rank))

    def names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        """See `Share.names`."""
        return self.during("list", folder, lambda: self._inner.names(folder, names_max, rank))

    def moved(self) -> None:
        """The operation under way goes on: every name of a listing is progress."""
        if self._began is not None:  # the shared folder may also be used by somebody else than me
            self._began = self._clock.monotonic_ms()

    def place(self, path: str, data: bytes) -> None:
        """See `Share.place`."""
        self.during("write", path, lambda: self._inner.place(path, data))

    def place_file(self, path: str, parts: Iterable[bytes]) -> None:
        """See `Share.place_file`: every part is progress."""
        self.during("write", path, lambda: self._inner.place_file(path, self._each(parts)))

    def _each(self, parts: Iterable[bytes]) -> Iterator[bytes]:
        for part in parts:
            self.moved()
            yield part

    def remove(self, path: str) -> None:
        """See `Share.remove`."""
        self.during("remove", path, lambda: self._inner.remove(path))

    def clear(self, folder: str, names: Sequence[str]) -> int:
        """See `Share.clear`."""
        return self.during("clear", folder, lambda: self._inner.clear(folder, names))

    def make_folder(self, path: str, shared: bool = False) -> None:
        """See `Share.make_folder`."""
        self.during("make", path, lambda: self._inner.make_folder(path, shared))


class HurriedShare(WatchedShare):
    """A shared folder for somebody who waits: from `until_ms` of the clock on it counts as away."""

    def __init__(self, inner: Share, clock: Clock, until_ms: int) -> None:
        super().__init__(inner, clock)
        self._until_ms = until_ms

    def during(self, what: str, path: str, work: Callable[[], T]) -> T:
        """As above, for as long as there is time; a write that is left behind is as one killed."""
        left_ms = self._until_ms - self._clock.monotonic_ms()
        return quick_look(
            lambda: super(HurriedShare, self).during(what, path, work), max(left_ms, 0) / 1000
        )


def watch(share: Share, clock: Clock) -> WatchedShare:
    """The same share, in a process that ends itself when the shared folder freezes."""
    watched = WatchedShare(share, clock)
    thread = threading.Thread(target=_guard, args=(watched,), name="share-deadline", daemon=True)
    thread.start()
    return watched


def _guard(share: WatchedShare) -> None:
    pause = threading.Event()
    while share.stalled_ms() < stalled_ms_max:
        pause.wait(1.0)
    waited = f"{stalled_ms_max // 1000} s ({share.doing})"
    text = f"the shared folder has not answered for {waited}; {share.then}"
    stderr: TextIO | None = sys.stderr  # None where no console is, as under pythonw
    if stderr is not None:
        with suppress(OSError, ValueError):  # a full disk, a closed stream: it ends all the same
            stderr.write(f"peer: {text}\n")
            stderr.flush()
    share.last_words(text)
    # Nothing gentler works: a thread inside a frozen mount never returns.
    os._exit(5)
