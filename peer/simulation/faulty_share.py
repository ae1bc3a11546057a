"""A shared folder that fails on command: any other shared folder, and a list of faults to inject.

A `Fault` is data: which calls it meets (operation, path, the how-manieth) and the name of what then
happens. Every call is counted, so a test can run once without faults, look at `calls`, and then
kill at each of them. A fault counts every call that it matches; the first fault of the list whose
turn it is decides what happens, and `struck` tells that it did.
`read_many` is as many reads as it has paths: one path of a thousand fails, as on real drives.
There is no clock, no randomness and no state but the counters and what "stale" remembers: the same
calls and faults give the same results. A new fault is a function and its line in `_faults`.
It does *not* keep the rules of the port where a fault says so; that is its use.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any, NamedTuple, TypeVar

from soma_protocol.errors import (
    MissingError,
    ShareDeniedError,
    ShareError,
    ShareFullError,
    ShareUnavailableError,
)
from soma_registry.interface import Entry, Rank, Share, read_sequentially

T = TypeVar("T")

_FILE_WRITES = ("place", "place_file")
_WRITES = (*_FILE_WRITES, "remove", "make_folder")
_LISTINGS = ("entries", "names")
OPERATIONS = ("read", "read_part", *_LISTINGS, *_WRITES)
CONFLICT_SUFFIX = ".sync-conflict-20261121-015315-N3EJAFG"  # as Syncthing names a copy


class Killed(BaseException):
    """The process died here. No Exception: nothing may survive it by catching errors."""


class Call(NamedTuple):
    """One call of a method of the port; the path of the root is empty."""

    op: str
    path: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """Let `name` happen to the calls that match.

    `op` is one of `operations`; None is every one that the fault can happen to. `path` is a pattern
    of `fnmatch`, in which `*` matches slashes too; None is every path. `at` is the matching call it
    strikes first, from 1; `times` the number of calls from there on, -1 for ever. `seconds` is for
    "slow". "hidden" leaves the matching names out of listings and counts those that showed one.
    """

    name: str
    op: str | None = None
    path: str | None = None
    at: int = 1
    times: int = 1
    seconds: float = 0.0

    def __post_init__(self) -> None:
        if self.name not in _FAULT_TYPES:
            raise ValueError(f"no such fault: {self.name!r}; there are {sorted(_FAULT_TYPES)}")
        if self.op is not None and self.op not in _FAULT_TYPES[self.name].ops:
            raise ValueError(f"{self.name!r} cannot happen to {self.op!r}")
        if self.at < 1 or self.times < -1:
            raise ValueError(f"at={self.at}, times={self.times}: at is from 1, times from -1")

    def matches(self, op: str, path: str) -> bool:
        """Whether this operation on this path is one that the fault counts."""
        return (
            op in _FAULT_TYPES[self.name].ops
            and self.op in (None, op)
            and (self.path is None or fnmatchcase(path, self.path))
        )


def _raise_killed() -> None:
    raise Killed


def _skip_sleep(seconds: float) -> None:
    """Wait in a world without time."""


class FaultyShare:
    """`inner`, but for the faults. `kill` must not return; `sleep` waits the given seconds."""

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
        """See `Share`."""
        return self._call("read", path, lambda: self._read(path, bytes_max))

    def read_range(self, path: str, offset: int, bytes_max: int) -> bytes:
        """See `Share`."""
        return self._call("read_part", path, lambda: self.inner.read_range(path, offset, bytes_max))

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        """See `Share.read_many`; counted as reads."""
        return read_sequentially(self.read, paths, bytes_max, known)

    def list_entries(self, folder: str, names_max: int, rank: Rank | None = None) -> list[Entry]:
        """See `Share`."""
        found = self._call(
            "entries", folder, lambda: self.inner.list_entries(folder, names_max, rank)
        )
        hidden = self._find_hidden_names("entries", folder, [entry.name for entry in found])
        return [entry for entry in found if entry.name not in hidden]

    def list_names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        """See `Share`."""
        found = self._call("names", folder, lambda: self.inner.list_names(folder, names_max, rank))
        hidden = self._find_hidden_names("names", folder, found)
        return [name for name in found if name not in hidden]

    def write(self, path: str, data: bytes) -> None:
        """See `Share`."""
        self._call("place", path, lambda: self._place(path, data), data)

    def write_chunks(self, path: str, parts: Iterable[bytes]) -> None:
        """See `Share`; all parts are held at once."""
        data = b"".join(parts)
        self._call("place_file", path, lambda: self.inner.write_chunks(path, [data]), data)

    def remove(self, path: str) -> None:
        """See `Share`."""
        self._call("remove", path, lambda: self.inner.remove(path))

    def remove_many(self, folder: str, names: Sequence[str]) -> int:
        """See `Share`; counted as one removal."""
        return self._call("remove", folder, lambda: self.inner.remove_many(folder, names)) or 0

    def make_folder(self, path: str, shared: bool = False) -> None:
        """See `Share`."""
        self._call("make_folder", path, lambda: self.inner.make_folder(path, shared))

    def get_history(self, path: str) -> list[bytes]:
        """The last two contents that were read or placed here, the older one first.

        At most two, none without a "stale" fault: nobody will ask for them.
        """
        return self._history.get(path, [])

    def _read(self, path: str, bytes_max: int) -> bytes:
        data = self.inner.read(path, bytes_max)
        self._record_content(path, data)
        return data

    def _place(self, path: str, data: bytes) -> None:
        self.inner.write(path, data)
        self._record_content(path, data)

    def _record_content(self, path: str, data: bytes) -> None:
        if self._tracks_history and data not in self.get_history(path)[-1:]:
            self._history[path] = [*self.get_history(path)[-1:], data]

    def _call(self, op: str, path: str, run: Callable[[], T], data: bytes = b"") -> T:
        call = Call(op, path)
        self.calls.append(call)
        hides_names = op in _LISTINGS
        due = [
            counted.fault
            for counted in self._faults
            if not (hides_names and counted.fault.name == "hidden")
            and counted.fault.matches(op, path)
            and counted.count_and_check_due()
        ]
        if not due:
            return run()
        self.injected.append((call, due[0]))
        result: T = _FAULT_TYPES[due[0].name].inject(_Injection(self, due[0], call, run, data))
        return result

    def _find_hidden_names(self, op: str, folder: str, names: list[str]) -> set[str]:
        hidden: set[str] = set()
        for counted in self._faults:
            if counted.fault.name == "hidden":
                prefix = f"{folder}/" if folder else ""
                met = {name for name in names if counted.fault.matches(op, prefix + name)}
                if met and counted.count_and_check_due():
                    self.injected.append((Call(op, folder), counted.fault))
                    hidden |= met
        return hidden


class _FaultCounter:
    """A fault and the number of calls it has met."""

    def __init__(self, fault: Fault) -> None:
        self.fault = fault
        self.matched = 0

    def count_and_check_due(self) -> bool:
        """Count one more call; whether it is one to strike."""
        self.matched += 1
        since = self.matched - self.fault.at
        return since >= 0 and (self.fault.times == -1 or since < self.fault.times)


class _Injection(NamedTuple):
    """A call that a fault happens to: `run` does what was asked for, `data` is to be placed."""

    share: FaultyShare
    fault: Fault
    call: Call
    run: Callable[[], Any]
    data: bytes


class _FaultType(NamedTuple):
    ops: tuple[str, ...]
    inject: Callable[[_Injection], Any]


def _make_raiser(error: type[ShareError]) -> Callable[[_Injection], Any]:
    def strike(injection: _Injection) -> Any:
        raise error(f"{injection.call.path or 'the root'}: injected {injection.fault.name}")

    return strike


def _tear_write(injection: _Injection) -> None:
    injection.share.inner.write(injection.call.path, injection.data[: len(injection.data) // 2])
    raise ShareUnavailableError(f"{injection.call.path}: injected torn write")


def _lose_write(injection: _Injection) -> None:
    """Report success and do nothing."""


def _read_stale(injection: _Injection) -> bytes:
    """What stood there before; also where it was removed meanwhile."""
    try:
        injection.run()  # which is remembered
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
    """A sync tool keeps what was replaced under a name of its own."""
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
