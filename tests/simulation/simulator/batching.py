"""A simulated shared folder that defers writes and applies them together, as a git remote does.

Each process wraps its machine's `DriveView` in a `BatchingView`. The first write of a batch copies
the drive, and the process works on that copy until the flush repeats its edits on the drive. Other
reads are always current, so the age of a snapshot is not modelled.

Faults see three more operations: "defer" for each write, "flush" before the edits are applied, and
"reply" afterwards. A write outside a batch is flushed at once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import NamedTuple

from soma_protocol.errors import MissingError, ShareError
from soma_registry.interface import Entry, Rank, Share, read_sequentially
from tests.simulation.simulator.drive import DriveView, Killed, copy_tree, peek_node
from tests.support.editable_share import EditableShare


class _Edit(NamedTuple):
    op: str
    path: str
    data: bytes
    apply: Callable[[EditableShare], object]

    def replay(self, store: EditableShare) -> None:
        """Apply the edit to a newer state, from which another peer may have removed its path."""
        with suppress(MissingError) if self.op == "remove" else nullcontext():
            self.apply(store)


class BatchingView:
    """One process's deferred writes to a drive view; implements `Share` and `Batching`."""

    is_rate_limited = True

    def __init__(self, view: DriveView) -> None:
        self.batching = self
        self._view = view
        self._base = EditableShare()
        self._edited = EditableShare()
        self._edits: list[_Edit] = []
        self._callbacks: list[Callable[[bool], None]] = []
        self._depth = 0

    def snapshot(self, *, allow_cached: bool = False) -> AbstractContextManager[None]:
        """Leave reads as they are; see `Batching.snapshot`."""
        return nullcontext()

    @contextmanager
    def batch(self) -> Iterator[None]:
        """Defer the block's writes and flush them at its end; see `Batching.batch`."""
        self._depth += 1
        is_durable = False
        try:
            yield
            if self.has_deferred_writes():
                self._flush()
            self._edits = []
            is_durable = True
        except Killed:
            self._callbacks = []  # A dead process cannot record the outcome.
            raise
        finally:
            self._depth -= 1
            if not self._depth:
                self._end_batch(is_durable)

    def after_batch(self, callback: Callable[[bool], None]) -> None:
        """Report the outcome of the current batch; see `Batching.after_batch`."""
        if self._depth:
            self._callbacks.append(callback)
        else:
            callback(True)

    def has_deferred_writes(self) -> bool:
        """Return whether there are edits that do not cancel each other out."""
        if not self._edits:
            return False
        return self._edited.get_folder_nodes("") != self._base.get_folder_nodes("")

    def truncate_history(self) -> bool:
        """Return True, because peers cannot read earlier states of the simulated drive."""
        return True

    def read(self, path: str, bytes_max: int) -> bytes:
        """Read a file, including deferred writes; see `Share.read`."""
        return self._begin_read("read", path).read(path, bytes_max)

    def read_range(self, path: str, offset: int, bytes_max: int) -> bytes:
        """Read a byte range of a file; see `Share.read_range`."""
        return self._begin_read("read", path).read_range(path, offset, bytes_max)

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        """Read several files, returning None for unchanged ones; see `Share.read_many`."""
        return read_sequentially(self.read, paths, bytes_max, known)

    def list_entries(self, folder: str, names_max: int, rank: Rank | None = None) -> list[Entry]:
        """List a folder's names with their file sizes; see `Share.list_entries`."""
        return self._begin_read("entries", folder).list_entries(folder, names_max, rank)

    def list_names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        """List the names in a folder; see `Share.list_names`."""
        return self._begin_read("names", folder).list_names(folder, names_max, rank)

    def write(self, path: str, data: bytes) -> None:
        """Create or replace a file; see `Share.write`."""
        self._edit("place", path, lambda store: store.write(path, data), data)

    def write_chunks(self, path: str, parts: Iterable[bytes]) -> None:
        """Join the chunks in memory and write them as one file."""
        self.write(path, b"".join(parts))

    def remove(self, path: str) -> None:
        """Remove a file or whole folder; see `Share.remove`."""
        self._edit("remove", path, lambda store: store.remove(path))

    def remove_many(self, folder: str, names: Sequence[str]) -> int:
        """Remove several entries of a folder and count them; see `Share.remove_many`."""
        return self._edit("remove", folder, lambda store: store.remove_many(folder, names))

    def make_folder(self, path: str, shared: bool = False) -> None:
        """Create a folder and its missing parents; see `Share.make_folder`."""
        self._edit("make_folder", path, lambda store: store.make_folder(path, shared))

    def _begin_read(self, op: str, path: str) -> Share:
        if not self._edits:
            return self._view
        self._view.begin_call(op, path)
        return self._edited

    def _edit[T](
        self, op: str, path: str, apply: Callable[[EditableShare], T], data: bytes = b""
    ) -> T:
        with nullcontext() if self._depth else self.batch():
            self._view.begin_call("defer", path, data)
            if not self._edits:
                copy_tree(self._view.store, self._base)
                copy_tree(self._base, self._edited)
            result = apply(self._edited)
            self._edits.append(_Edit(op, path, data, apply))
        return result

    def _flush(self) -> None:
        """Apply all edits to the drive or none, with no step between them."""
        view = self._view
        view.pass_request("flush", "")
        for edit in self._edits:
            view.interceptors.intercept(view, edit.op, edit.path)
        trial = EditableShare()
        copy_tree(view.store, trial)
        for edit in self._edits:
            edit.replay(trial)
        for edit in self._edits:
            before = peek_node(view.store, edit.path)
            edit.replay(view.store)
            view.record_write(edit.op, edit.path, edit.data, before)
        view.pass_request("reply", "")

    def _end_batch(self, is_durable: bool) -> None:
        self._view.unconfirmed += [
            (edit.path, edit.data) for edit in self._edits if edit.op == "place"
        ]
        self._edits = []
        callbacks = self._callbacks
        self._callbacks = []
        for callback in callbacks:
            callback(is_durable)
