"""Tests for the simulated drive: lagging views, partitions and interceptors."""

from __future__ import annotations

import pytest

from soma_protocol.errors import MissingError, ShareUnavailableError
from tests.simulation.simulator.drive import Drive, DriveView, Lag
from tests.simulation.simulator.rng import SeededRng

OLD = b"old"
NEW = b"new"


class FakeTime:
    def __init__(self) -> None:
        self.ms = 0

    def advance(self, ms: int) -> None:
        self.ms += ms


@pytest.fixture
def time() -> FakeTime:
    return FakeTime()


@pytest.fixture
def drive(time: FakeTime) -> Drive:
    return Drive(lambda: time.ms, time.advance)


def mount_view(drive: Drive, owner: str, *lags: Lag) -> DriveView:
    view = drive.mount(owner, SeededRng(owner))
    view.lags += lags
    return view


def make_lag(**flags: bool) -> Lag:
    options = {"new": False, "replaced": False, "in_listings": False, "in_reads": False, **flags}
    return Lag(max_ms=60_000, **options)


def test_simulated_drive_without_lag_shows_changes_immediately(drive: Drive) -> None:
    core = mount_view(drive, "core")
    scout = mount_view(drive, "scout")
    core.write("a", OLD)
    core.write("a", NEW)
    assert scout.read("a", 9) == NEW
    assert scout.list_names("", 9) == ["a"]
    core.remove("a")
    assert scout.list_names("", 9) == []


def test_lagging_drive_returns_old_content_of_replaced_file_until_lag_ends(
    drive: Drive, time: FakeTime
) -> None:
    core = mount_view(drive, "core")
    scout = mount_view(drive, "scout", make_lag(replaced=True, in_reads=True))
    core.write("a", OLD)
    core.write("a", NEW)
    assert (core.read("a", 9), scout.read("a", 9)) == (NEW, OLD)
    time.advance(60_001)
    assert scout.read("a", 9) == NEW


def test_new_file_is_listed_but_unreadable_under_read_lag(drive: Drive, time: FakeTime) -> None:
    core = mount_view(drive, "core")
    scout = mount_view(drive, "scout", make_lag(new=True, in_reads=True))
    core.write("a", OLD)
    assert scout.list_names("", 9) == ["a"]
    with pytest.raises(MissingError):
        scout.read("a", 9)
    time.advance(60_001)
    assert scout.read("a", 9) == OLD


def test_new_file_is_readable_but_unlisted_under_listing_lag(drive: Drive, time: FakeTime) -> None:
    core = mount_view(drive, "core")
    scout = mount_view(drive, "scout", make_lag(new=True, in_listings=True))
    core.write("a", OLD)
    assert scout.list_names("", 9) == []
    assert scout.list_entries("", 9) == []
    assert scout.read("a", 9) == OLD
    time.advance(60_001)
    assert scout.list_names("", 9) == ["a"]


def test_lagging_drive_still_shows_removed_file_but_shows_own_write_immediately(
    drive: Drive,
) -> None:
    lag = make_lag(new=True, replaced=True, in_listings=True, in_reads=True)
    core = mount_view(drive, "core")
    scout = mount_view(drive, "scout", lag)
    scout.write("a", OLD)
    core.remove("a")
    assert scout.read("a", 9) == OLD
    assert scout.list_names("", 9) == ["a"]
    scout.write("a", NEW)
    assert scout.read("a", 9) == NEW
    assert core.read("a", 9) == NEW


def test_lagging_drive_keeps_showing_oldest_content_across_repeated_changes(
    drive: Drive, time: FakeTime
) -> None:
    core = mount_view(drive, "core")
    scout = mount_view(drive, "scout", make_lag(replaced=True, in_reads=True))
    for content in (b"1", b"2", b"3"):
        core.write("a", content)
    assert scout.read("a", 9) == b"1"
    time.advance(60_001)
    core.write("a", b"4")
    assert scout.read("a", 9) == b"3"


def test_partitioned_copies_of_the_drive_diverge_and_merge_when_partition_heals(
    drive: Drive,
) -> None:
    core = mount_view(drive, "core")
    scout = mount_view(drive, "scout")
    core.write("both", OLD)
    core.write("gone", OLD)
    core.write("changed", OLD)
    drive.split(["scout"])
    core.write("mine", NEW)
    scout.write("theirs", NEW)
    scout.remove("gone")
    core.remove("changed")
    scout.write("changed", NEW)
    assert core.list_names("", 9) == ["both", "gone", "mine"]
    assert scout.list_names("", 9) == ["both", "changed", "theirs"]
    drive.heal_partition(SeededRng("join"))
    assert (
        core.list_names("", 9) == scout.list_names("", 9) == ["both", "changed", "mine", "theirs"]
    )


def test_file_changed_on_both_sides_of_partition_leaves_conflict_copy(drive: Drive) -> None:
    core = mount_view(drive, "core")
    scout = mount_view(drive, "scout")
    core.write("a.json", OLD)
    drive.split(["scout"])
    core.write("a.json", b"ours")
    scout.write("a.json", b"theirs")
    drive.heal_partition(SeededRng("join"))
    names = core.list_names("", 9)
    assert len(names) == 2
    assert "a.json" in names
    assert {core.read(name, 9) for name in names} == {b"ours", b"theirs"}


def test_drive_history_records_replaced_and_removed_contents(drive: Drive) -> None:
    core = mount_view(drive, "core")
    core.write("a", OLD)
    core.write("a", NEW)
    core.remove("a")
    assert drive.history == [("a", OLD), ("a", NEW)]


def test_simulated_drive_records_file_as_hidden_after_failed_listing_not_failed_write(
    drive: Drive, time: FakeTime
) -> None:
    def broken(op: str, path: str) -> None:
        if path.startswith("bad"):
            raise ShareUnavailableError(path)

    core = mount_view(drive, "core")
    core.make_folder("good")
    core.write("good/a", OLD)
    core.interceptors["broken"] = broken
    assert core.read("good/a", 9) == OLD
    with pytest.raises(ShareUnavailableError):
        core.write("bad/a", NEW)
    assert not core.interceptors.was_hidden("bad/a")  # Only failed reads hide a path.
    with pytest.raises(ShareUnavailableError):
        core.list_names("bad", 9)
    assert core.interceptors.was_hidden("bad/a")
    assert not core.interceptors.was_hidden("good/a")
