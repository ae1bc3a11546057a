"""The simulated drive: what each machine sees of a change, and what becomes of two sides."""

from __future__ import annotations

import pytest

from peer.simulation.drive import Drive, DriveView, Lag
from peer.simulation.rng import SeededRng
from soma_protocol.errors import MissingError, ShareUnavailableError

OLD = b"old"
NEW = b"new"


class Time:
    def __init__(self) -> None:
        self.ms = 0

    def spend(self, ms: int) -> None:
        self.ms += ms


@pytest.fixture
def time() -> Time:
    return Time()


@pytest.fixture
def drive(time: Time) -> Drive:
    return Drive(lambda: time.ms, time.spend)


def mount(drive: Drive, who: str, *lags: Lag) -> DriveView:
    view = drive.mount(who, SeededRng(who))
    view.lags += lags
    return view


def lag(**how: bool) -> Lag:
    given = {"new": False, "replaced": False, "listed": False, "read": False, **how}
    return Lag(max_ms=60_000, **given)


def test_without_lags_everybody_sees_a_change_at_once(drive: Drive) -> None:
    core = mount(drive, "core")
    scout = mount(drive, "scout")
    core.write("a", OLD)
    core.write("a", NEW)
    assert scout.read("a", 9) == NEW
    assert scout.list_names("", 9) == ["a"]
    core.remove("a")
    assert scout.list_names("", 9) == []


def test_a_replaced_file_is_read_old_for_a_while_and_by_others_only(
    drive: Drive, time: Time
) -> None:
    core = mount(drive, "core")
    scout = mount(drive, "scout", lag(replaced=True, read=True))
    core.write("a", OLD)
    core.write("a", NEW)
    assert (core.read("a", 9), scout.read("a", 9)) == (NEW, OLD)
    time.spend(60_001)
    assert scout.read("a", 9) == NEW


def test_a_missing_name_is_remembered_by_reads_while_listings_show_it(
    drive: Drive, time: Time
) -> None:
    core = mount(drive, "core")
    scout = mount(drive, "scout", lag(new=True, read=True))
    core.write("a", OLD)
    assert scout.list_names("", 9) == ["a"]
    with pytest.raises(MissingError):
        scout.read("a", 9)
    time.spend(60_001)
    assert scout.read("a", 9) == OLD


def test_a_new_name_is_listed_late_while_reads_find_it(drive: Drive, time: Time) -> None:
    core = mount(drive, "core")
    scout = mount(drive, "scout", lag(new=True, listed=True))
    core.write("a", OLD)
    assert scout.list_names("", 9) == []
    assert scout.list_entries("", 9) == []
    assert scout.read("a", 9) == OLD
    time.spend(60_001)
    assert scout.list_names("", 9) == ["a"]


def test_a_removed_file_is_seen_for_a_while_and_my_own_changes_at_once(drive: Drive) -> None:
    late = lag(new=True, replaced=True, listed=True, read=True)
    core = mount(drive, "core")
    scout = mount(drive, "scout", late)
    scout.write("a", OLD)
    core.remove("a")
    assert scout.read("a", 9) == OLD
    assert scout.list_names("", 9) == ["a"]
    scout.write("a", NEW)
    assert scout.read("a", 9) == NEW
    assert core.read("a", 9) == NEW


def test_a_second_change_does_not_show_the_first_one_early(drive: Drive, time: Time) -> None:
    core = mount(drive, "core")
    scout = mount(drive, "scout", lag(replaced=True, read=True))
    for content in (b"1", b"2", b"3"):
        core.write("a", content)
    assert scout.read("a", 9) == b"1"
    time.spend(60_001)
    core.write("a", b"4")
    assert scout.read("a", 9) == b"3"


def test_two_sides_see_only_their_own_until_they_are_joined(drive: Drive) -> None:
    core = mount(drive, "core")
    scout = mount(drive, "scout")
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


def test_a_file_changed_on_both_sides_leaves_a_conflict_copy(drive: Drive) -> None:
    core = mount(drive, "core")
    scout = mount(drive, "scout")
    core.write("a.json", OLD)
    drive.split(["scout"])
    core.write("a.json", b"ours")
    scout.write("a.json", b"theirs")
    drive.heal_partition(SeededRng("join"))
    names = core.list_names("", 9)
    assert len(names) == 2
    assert "a.json" in names
    assert {core.read(name, 9) for name in names} == {b"ours", b"theirs"}


def test_contents_that_were_replaced_or_removed_are_remembered(drive: Drive) -> None:
    core = mount(drive, "core")
    core.write("a", OLD)
    core.write("a", NEW)
    core.remove("a")
    assert drive.history == [("a", OLD), ("a", NEW)]


def test_what_a_trouble_kept_from_being_read_is_noted(drive: Drive, time: Time) -> None:
    def broken(op: str, path: str) -> None:
        if path.startswith("bad"):
            raise ShareUnavailableError(path)

    core = mount(drive, "core")
    core.make_folder("good")
    core.write("good/a", OLD)
    core.interceptors["broken"] = broken
    assert core.read("good/a", 9) == OLD
    with pytest.raises(ShareUnavailableError):
        core.write("bad/a", NEW)
    assert not core.interceptors.was_hidden("bad/a")  # it was not read
    with pytest.raises(ShareUnavailableError):
        core.list_names("bad", 9)
    assert core.interceptors.was_hidden("bad/a")
    assert not core.interceptors.was_hidden("good/a")


def test_a_slow_drive_hides_only_what_changes_meanwhile(drive: Drive, time: Time) -> None:
    core = mount(drive, "core")
    scout = mount(drive, "scout", lag(new=True, read=True))
    core.write("a", NEW)
    core.write("b", NEW)
    scout.interceptors["slow"] = lambda op, path: time.spend(60_000)
    assert scout.read("a", 9) == NEW
    assert scout.interceptors.hidden_paths == {"a", "b"}
    scout.interceptors.hidden_paths.clear()
    assert scout.read("b", 9) == NEW
    assert not scout.interceptors.hidden_paths
