"""A `Share` wrapper that injects a given list of faults.

A `Fault` is plain data that selects calls (by operation, path and position) and names the failure.
Every call is recorded, so a test can run once without faults, inspect `calls`, and then kill the
process at each call in turn. Each fault counts every call that it matches. If several are due, the
first in the list applies and is recorded in `injected`.

`read_many` counts as one read per path, so one path in a thousand can fail, as on real drives.

The wrapper is deterministic: it has no clock or randomness, and its only state is the counters and
the history for "stale". It deliberately violates the `Share` contract where a fault says so. To add
a fault, write a function and list it in `_FAULT_TYPES`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

from soma_protocol.errors import (
    MissingError,
    ShareDeniedError,
    ShareError,
    ShareFullError,
    ShareUnavailableError,
)
from soma_registry.interface import Entry, Rank, Share, read_sequentially
from tests.simulation.simulator.drive import Killed

_FILE_WRITES = ("place", "place_file")
_WRITES = (*_FILE_WRITES, "remove", "make_folder")
_LISTINGS = ("entries", "names")
OPERATIONS = ("read", "read_part", *_LISTINGS, *_WRITES)
CONFLICT_SUFFIX = ".sync-conflict-20261121-015315-N3EJAFG"  # Syncthing's format.


class Call(NamedTuple):
    """One recorded call on a `Share`; the path of the root folder is empty."""

    op: str
    path: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """A failure to inject into the matching calls on a `FaultyShare`.

    Attributes:
        name: The type of failure, one of `FAULT_NAMES`. "hidden" also omits matching names from
            listings, and counts only the listings that contained one.
        op: One of `OPERATIONS`, or None for every operation that the failure applies to.
        path: An `fnmatch` pattern in which `*` also matches slashes, or None for every path.
        at: The position of the first matching call to fail, counted from 1.
        times: The number of matching calls to fail from then on, or -1 for all.
        seconds: The delay of a "slow" fault.
    """

    name: str
    op: str | None = None
    path: str | None = None
    at: int = 1
    times: int = 1
    seconds: float = 0.0

    def __post_init__(self) -> None:
        if self.name not in _FAULT_TYPES:
            raise ValueError(f"unknown fault {self.name!r}; choose from {sorted(_FAULT_TYPES)}")
        if self.op is not None and self.op not in _FAULT_TYPES[self.name].ops:
            raise ValueError(f"fault {self.name!r} does not apply to operation {self.op!r}")
        if self.at < 1 or self.times < -1:
            raise ValueError(
                f"`at` must be at least 1 and `times` at least -1, not {self.at} and {self.times}"
            )

    def matches(self, op: str, path: str) -> bool:
        """Return whether a call with this operation and path counts towards the fault."""
        return (
            op in _FAULT_TYPES[self.name].ops
            and self.op in (None, op)
            and (self.path is None or fnmatchcase(path, self.path))
        )


def _raise_killed() -> None:
    raise Killed


def _skip_sleep(seconds: float) -> None:
    """Return immediately instead of sleeping."""


class FaultyShare:
    """A `Share` that forwards calls to another one and injects faults into them.

    Attributes:
        inner: The wrapped shared folder.
        kill: Ends the process for the "kill" faults; it must not return.
        sleep: Waits the given number of seconds for the "slow" fault.
        calls: Every call so far.
        injected: Each call that was hit, with its fault.
    """

    def __init__(
        self,
        inner: Share,
        faults: Sequence[Fault] = (),
        kill: Callable[[], None] = _raise_killed,
        sleep: Callable[[float], None] = _skip_sleep,
    ) -> None:
        self.inner = inner
        self.kill = kill
        self.sleep = sleep
        self.calls: list[Call] = []
        self.injected: list[tuple[Call, Fault]] = []
        self._faults = [_FaultCounter(fault) for fault in faults]
        self._tracks_history = any(fault.name == "stale" for fault in faults)
        self._history: dict[str, list[bytes]] = {}

    def read(self, path: str, bytes_max: int) -> bytes:
        """Read a file from the wrapped shared folder, applying any due fault."""
        return self._call("read", path, lambda: self._read(path, bytes_max))

    def read_range(self, path: str, offset: int, bytes_max: int) -> bytes:
        """Read part of a file from the wrapped shared folder, applying any due fault.

        Args:
            path: The path in the shared folder.
            offset: The position of the first byte.
            bytes_max: The maximum number of bytes to read.
        """
        return self._call("read_part", path, lambda: self.inner.read_range(path, offset, bytes_max))

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        """Read several files, counting each path as a separate read.

        Args:
            paths: The files to read.
            bytes_max: The maximum number of bytes to read.
            known: Previously read contents, as for `Share.read_many`.
        """
        return read_sequentially(self.read, paths, bytes_max, known)

    def list_entries(self, folder: str, names_max: int, rank: Rank | None = None) -> list[Entry]:
        """List names and sizes in a folder, applying any due fault.

        Args:
            folder: The folder to list.
            names_max: The maximum number of names to return.
            rank: Decides which names to keep if there are too many.
        """
        entries = self._call(
            "entries", folder, lambda: self.inner.list_entries(folder, names_max, rank)
        )
        hidden = self._find_hidden_names("entries", folder, [entry.name for entry in entries])
        return [entry for entry in entries if entry.name not in hidden]

    def list_names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        """List the names in a folder, applying any due fault.

        Args:
            folder: The folder to list.
            names_max: The maximum number of names to return.
            rank: Decides which names to keep if there are too many.
        """
        names = self._call("names", folder, lambda: self.inner.list_names(folder, names_max, rank))
        hidden = self._find_hidden_names("names", folder, names)
        return [name for name in names if name not in hidden]

    def write(self, path: str, data: bytes) -> None:
        """Write a file to the wrapped shared folder, applying any due fault."""
        self._call("place", path, lambda: self._write(path, data), data)

    def write_chunks(self, path: str, parts: Iterable[bytes]) -> None:
        """Join the chunks in memory and write them as one file, applying any due fault."""
        data = b"".join(parts)
        self._call("place_file", path, lambda: self.inner.write_chunks(path, [data]), data)

    def remove(self, path: str) -> None:
        """Remove a path from the wrapped shared folder, applying any due fault."""
        self._call("remove", path, lambda: self.inner.remove(path))

    def remove_many(self, folder: str, names: Sequence[str]) -> int:
        """Remove several names from a folder, counting this as a single removal."""
        return self._call("remove", folder, lambda: self.inner.remove_many(folder, names)) or 0

    def make_folder(self, path: str, shared: bool = False) -> None:
        """Create a folder in the wrapped shared folder, applying any due fault."""
        self._call("make_folder", path, lambda: self.inner.make_folder(path, shared))

    def get_history(self, path: str) -> list[bytes]:
        """Return up to two most recent contents read or written at a path, older first.

        History is recorded only if there is a "stale" fault.
        """
        return self._history.get(path, [])

    def _read(self, path: str, bytes_max: int) -> bytes:
        data = self.inner.read(path, bytes_max)
        self._record_content(path, data)
        return data

    def _write(self, path: str, data: bytes) -> None:
        self.inner.write(path, data)
        self._record_content(path, data)

    def _record_content(self, path: str, data: bytes) -> None:
        if self._tracks_history and data not in self.get_history(path)[-1:]:
            self._history[path] = [*self.get_history(path)[-1:], data]

    def _call[T](self, op: str, path: str, run: Callable[[], T], data: bytes = b"") -> T:
        """Record a call and run it, unless a due fault takes it over."""
        call = Call(op, path)
        self.calls.append(call)
        is_listing = op in _LISTINGS
        due = [
            counter.fault
            for counter in self._faults
            if not (is_listing and counter.fault.name == "hidden")
            and counter.fault.matches(op, path)
            and counter.count_and_check_due()
        ]
        if not due:
            return run()
        self.injected.append((call, due[0]))
        result: T = _FAULT_TYPES[due[0].name].inject(_Injection(self, due[0], call, run, data))
        return result

    def _find_hidden_names(self, op: str, folder: str, names: list[str]) -> set[str]:
        hidden: set[str] = set()
        for counter in self._faults:
            if counter.fault.name == "hidden":
                prefix = f"{folder}/" if folder else ""
                matching = {name for name in names if counter.fault.matches(op, prefix + name)}
                if matching and counter.count_and_check_due():
                    self.injected.append((Call(op, folder), counter.fault))
                    hidden |= matching
        return hidden


class _FaultCounter:
    """A fault and the number of calls that have matched it."""

    def __init__(self, fault: Fault) -> None:
        self.fault = fault
        self.matched = 0

    def count_and_check_due(self) -> bool:
        """Count one more matching call and return whether the fault applies to it."""
        self.matched += 1
        calls_since_start = self.matched - self.fault.at
        return calls_since_start >= 0 and (
            self.fault.times == -1 or calls_since_start < self.fault.times
        )


class _Injection(NamedTuple):
    """A call hit by a fault; `run` performs the real call and `data` is the content to write."""

    share: FaultyShare
    fault: Fault
    call: Call
    run: Callable[[], Any]
    data: bytes


class _FaultType(NamedTuple):
    ops: tuple[str, ...]
    inject: Callable[[_Injection], Any]


def _make_raiser(error: type[ShareError]) -> Callable[[_Injection], Any]:
    def inject(injection: _Injection) -> Any:
        raise error(f"{injection.call.path or 'the root'}: injected {injection.fault.name}")

    return inject


def _tear_write(injection: _Injection) -> None:
    injection.share.inner.write(injection.call.path, injection.data[: len(injection.data) // 2])
    raise ShareUnavailableError(f"{injection.call.path}: injected torn write")


def _lose_write(injection: _Injection) -> None:
    """Report success without writing anything."""


def _read_stale(injection: _Injection) -> bytes:
    """Return the previous content of a file, even if it has since been removed."""
    try:
        injection.run()  # This adds the current content to the history.
    except MissingError:
        if not injection.share.get_history(injection.call.path):
            raise
    return injection.share.get_history(injection.call.path)[0]


def _read_damaged(injection: _Injection) -> bytes:
    data: bytes = injection.run()
    middle = len(data) // 2
    return (
        data[:middle] + bytes(byte ^ 1 for byte in data[middle : middle + 1]) + data[middle + 1 :]
    )


def _copy_conflict(injection: _Injection) -> None:
    """Write a file and keep its old content as a conflict copy, as a sync tool would."""
    share = injection.share.inner
    path = injection.call.path
    folder, slash, name = path.rpartition("/")
    stem, dot, extension = name.rpartition(".")
    copy = f"{stem}{CONFLICT_SUFFIX}{dot}{extension}" if dot else name + CONFLICT_SUFFIX
    try:
        old = share.read(path, 2**31)
    except MissingError:
        old = injection.data
    injection.run()
    share.write(folder + slash + copy, old)


def _kill_before(injection: _Injection) -> None:
    injection.share.kill()


def _kill_after(injection: _Injection) -> None:
    injection.run()
    injection.share.kill()


def _kill_torn(injection: _Injection) -> None:
    injection.share.inner.write(injection.call.path, injection.data[: len(injection.data) // 2])
    injection.share.kill()


def _delay_call(injection: _Injection) -> Any:
    injection.share.sleep(injection.fault.seconds)
    return injection.run()


_FAULT_TYPES: dict[str, _FaultType] = {
    "unavailable": _FaultType(OPERATIONS, _make_raiser(ShareUnavailableError)),
    "full": _FaultType((*_FILE_WRITES, "make_folder"), _make_raiser(ShareFullError)),
    "denied": _FaultType(OPERATIONS, _make_raiser(ShareDeniedError)),
    "missing": _FaultType(OPERATIONS, _make_raiser(MissingError)),
    "hidden": _FaultType(("read", "read_part", *_LISTINGS), _make_raiser(MissingError)),
    "torn": _FaultType(_FILE_WRITES, _tear_write),
    "lost": _FaultType(_WRITES, _lose_write),
    "stale": _FaultType(("read",), _read_stale),
    "damaged": _FaultType(("read", "read_part"), _read_damaged),
    "conflict_copy": _FaultType(("place",), _copy_conflict),
    "kill_before": _FaultType(OPERATIONS, _kill_before),
    "kill_after": _FaultType(OPERATIONS, _kill_after),
    "kill_torn": _FaultType(_FILE_WRITES, _kill_torn),
    "slow": _FaultType(OPERATIONS, _delay_call),
}
FAULT_NAMES = tuple(_FAULT_TYPES)
