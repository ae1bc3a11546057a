"""The watchdog distinguishes a frozen shared folder from a slow one."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, cast

import pytest

from peer.home.shared_folder import MAX_STALL_MS, DeadlineShare, WatchdogShare
from soma_protocol.errors import MissingError, ShareError
from soma_registry.folder import FolderShare
from soma_registry.interface import Entry, Share, content_digest
from soma_registry.memory import MemoryShare
from tests.simulation.simulator.machine import VirtualClock
from tests.support.network import FakeClock

NAMES = [f"peers/{number:03}" for number in range(200)]


class SlowShare(MemoryShare):
    """A share that takes `ms` per file and records the watchdog's state after each batch."""

    def __init__(self, ms: int) -> None:
        super().__init__()
        self.ms = ms
        self.now = 0
        self.call_count = 0
        self.watched: WatchdogShare | None = None
        self.stalled: list[tuple[int, str]] = []
        self.make_folder("peers")
        for name in NAMES:
            self.write(name, name.encode())

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        self.call_count += 1
        self.now += self.ms * len(paths)
        assert self.watched is not None
        self.stalled.append((self.watched.stalled_ms(), self.watched.current_operation))
        return super().read_many(paths, bytes_max, known)


def make_slow_share(ms: int) -> SlowShare:
    share = SlowShare(ms)
    share.watched = WatchdogShare(share, VirtualClock(lambda: share.now))
    return share


@pytest.mark.parametrize("ms", [0, 1, 700, 20_000, 59_000])
def test_hang_watchdog_does_not_fire_during_a_slow_batch_read_that_makes_progress(ms: int) -> None:
    """TICK-5: every file that is read counts as progress."""
    share = make_slow_share(ms)
    assert share.watched is not None
    read = share.watched.read_many([*NAMES, "peers/none"], 100)
    assert read[:-1] == [name.encode() for name in NAMES]
    assert isinstance(read[-1], MissingError)
    assert max(stalled for stalled, _ in share.stalled) < MAX_STALL_MS
    assert share.watched.stalled_ms() == 0


def test_hang_watchdog_reads_files_of_a_fast_drive_in_few_batches() -> None:
    share = make_slow_share(0)
    assert share.watched is not None
    share.watched.read_many(NAMES, 100)
    assert share.call_count <= 12


def test_unchanged_files_are_still_recognised_when_a_read_is_split_into_batches() -> None:
    share = make_slow_share(700)
    assert share.watched is not None
    known = [
        content_digest(name.encode()) if number % 2 else None for number, name in enumerate(NAMES)
    ]
    read = share.watched.read_many(NAMES, 100, known)
    assert read == [None if number % 2 else name.encode() for number, name in enumerate(NAMES)]


def test_hang_watchdog_reports_which_file_operation_is_in_progress() -> None:
    """TICK-5: the user can see which file the drive is stuck on."""
    share = make_slow_share(1)
    assert share.watched is not None
    share.watched.read_many(NAMES[:1], 100)
    assert share.stalled[-1] == (1, "read peers/000")


class SlowFolder:
    """A share that takes 30 seconds for every name of a listing."""

    def __init__(self, clock: FakeClock) -> None:
        self.clock = clock
        self.stalled = list[int]()
        self.on_progress: Callable[[], object] = list
        self.watched = WatchdogShare(cast(Share, self), clock)

    def list_names(self, folder: str, names_max: int, rank: Any = None) -> list[str]:
        for _ in "abcd":
            self.clock.advance(30_000)
            self.stalled.append(self.watched.stalled_ms())
            self.on_progress()
        return []

    def list_entries(self, folder: str, names_max: int, rank: Any = None) -> list[Entry]:
        self.list_names(folder, names_max, rank)
        return []


def test_hang_watchdog_does_not_fire_while_a_slow_listing_still_yields_names() -> None:
    """TICK-5: listing 200,000 names on a slow drive must not abort the tick."""
    clock = FakeClock()
    share = SlowFolder(clock)
    share.watched.list_names("", 9)
    share.watched.list_entries("", 9, lambda name: None)
    assert share.stalled == [30_000] * 8
    assert sum(share.stalled) > MAX_STALL_MS
    assert share.watched.stalled_ms() == 0


def test_hang_watchdog_does_not_alter_folder_listings() -> None:
    share = MemoryShare()
    for name in ("b", "a", "c"):
        share.write(name, b"x")
    watched = WatchdogShare(share, FakeClock())
    assert watched.list_names("", 2) == ["a", "b"]
    assert watched.list_names("", 2, lambda name: None if name == "a" else name) == ["b", "c"]
    assert watched.list_entries("", 1) == [Entry("a", 1)]


def test_hang_watchdog_does_not_fire_while_listing_hidden_files_or_looking_up_sizes(
    tmp_path: Path,
) -> None:
    """TICK-5."""
    clock = FakeClock()
    share = FolderShare(str(tmp_path), "core", lambda: "2")
    for name in (".a", ".b", "c d", "e", "f"):
        (tmp_path / name).write_bytes(b"x")
    watched = WatchdogShare(share, clock)
    stalled = list[int]()

    def slowly(on_progress: Callable[[], object]) -> None:
        clock.advance(50_000)
        stalled.append(watched.stalled_ms())
        on_progress()

    share.on_progress = partial(slowly, share.on_progress)
    assert watched.list_names("", 9) == ["e", "f"]
    assert watched.list_entries("", 9) == [Entry("e", 1), Entry("f", 1)]
    assert stalled == [50_000] * (5 + 5 + 2)
    assert watched.stalled_ms() == 0


def test_hang_watchdog_does_not_fire_while_chunks_are_still_being_written() -> None:
    """TICK-5."""
    clock = FakeClock()
    share = MemoryShare()
    watched = WatchdogShare(share, clock)
    stalled = list[int]()

    def parts() -> Iterator[bytes]:
        for part in (b"ab", b"cd", b"ef"):
            clock.advance(50_000)
            stalled.append(watched.stalled_ms())
            yield part

    watched.write_chunks("a", parts())
    assert stalled == [50_000] * 3
    assert watched.stalled_ms() == 0
    assert [watched.read_range("a", offset, 4) for offset in (0, 4)] == [b"abcd", b"ef"]


def test_hang_watchdog_does_not_fire_while_files_are_still_being_opened(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TICK-5: a file server that waits for another client delays each open by about 30 seconds."""
    clock = FakeClock()
    share = FolderShare(str(tmp_path), "core", lambda: "2")
    (tmp_path / "a").write_bytes(b"new")
    (tmp_path / "b").write_bytes(b"new")
    watched = WatchdogShare(share, clock)
    stalled = list[int]()
    real_open = os.open

    def slowly(path: Any, *args: Any, **kwargs: Any) -> int:
        clock.advance(35_000)
        stalled.append(watched.stalled_ms())
        return real_open(path, *args, **kwargs)

    monkeypatch.setattr(os, "open", slowly)
    known = [content_digest(b"old"), content_digest(b"old")]
    assert watched.read_many(["a", "b"], 9, known) == [b"new", b"new"]
    assert len(stalled) >= 4
    assert max(stalled) < MAX_STALL_MS


def test_deadline_around_a_watchdog_does_not_make_an_operation_look_stalled() -> None:
    """TICK-5: `peer status` puts a deadline around the watchdog of its process."""
    clock = FakeClock()
    watched = WatchdogShare(MemoryShare(), clock)
    DeadlineShare(watched, clock, clock.monotonic_ms() + 2_000)
    clock.advance(120_000)
    assert watched.run_operation("read", "NETWORK.json", watched.stalled_ms) == 0
