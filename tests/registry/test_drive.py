"""The guarantees of the backend for network drives beyond those in `tests/contract`."""

from __future__ import annotations

from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from peer.home.clock import SystemClock
from soma_protocol.errors import (
    HomeError,
    MissingError,
    ShareDeniedError,
    ShareUnavailableError,
    SpecialFileError,
)
from soma_registry.batch import SNAPSHOT_LIFETIME_MS
from soma_registry.drive import reads
from soma_registry.drive.loopback import Loopback
from soma_registry.drive.share import DriveShare
from soma_registry.drive.workers import MAX_IN_FLIGHT
from soma_registry.folder import FolderShare
from soma_registry.interface import Entry
from tests.support.file_server import FileServer
from tests.support.network import FakeClock
from tests.support.polling import pause, wait_until

INBOX = "peers/scout/inbox"
PAGE = f"{INBOX}/core.aaaaaaaa.1.page"


class Mount:
    def __init__(self, base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.server = FileServer(monkeypatch)
        self.clock = FakeClock()
        self.root = base / "share"
        self.skew_ms = 0
        for folder in ("f", "orders", INBOX):
            (self.root / folder).mkdir(parents=True)
        self.share = self.open()

    def open(self) -> DriveShare:
        """Open the drive as another process of the machine would."""
        numbers = count()
        folder = FolderShare(str(self.root), "core", lambda: str(next(numbers)), is_remote=True)
        directory = str(self.root.with_name("loopback"))
        loopback = Loopback(directory, folder.root, lambda: SystemClock().wall_ms() + self.skew_ms)
        return DriveShare(folder, self.clock.monotonic_ms, loopback)


@pytest.fixture
def mount(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Mount:
    return Mount(tmp_path, monkeypatch)


def test_reads_overlap_up_to_a_limit_and_keep_their_order(mount: Mount, monkeypatch) -> None:
    """SHARE-23."""
    monkeypatch.setattr("soma_registry.drive.workers.get_open_file_limit", lambda: 1_024)
    mount.root = mount.root.rename(mount.root.with_name("other"))  # Each root has its workers.
    share = mount.open()
    paths = [f"f/{number}" for number in range(2 * MAX_IN_FLIGHT)]
    for path in paths:
        (mount.root / path).write_text(path)
    with share.snapshot():
        with mount.server.holding("read *"):
            share.prefetch(paths)
            wait_until(lambda: len(mount.server.begun) >= MAX_IN_FLIGHT)
            pause(0.02, "a further read would begin meanwhile")
            assert len(mount.server.begun) == MAX_IN_FLIGHT
        assert share.read_many(paths, 99) == [path.encode() for path in paths]
    assert len(mount.server.begun) == len(paths)


def test_snapshot_renews_orders_after_a_second_and_all_else_after_ten(mount: Mount) -> None:
    """SHARE-22, HALT-5."""
    share = mount.share

    def look() -> tuple[list[str], list[str]]:
        return share.list_names("orders", 9), share.list_names("f", 9)

    with share.snapshot():
        assert look() == ([], [])
        (mount.root / "orders/halt").touch()
        (mount.root / "f/a").touch()
        assert look() == ([], [])
        mount.clock.advance(1_000)
        assert look() == (["halt"], [])
        mount.clock.advance(SNAPSHOT_LIFETIME_MS)
        assert look() == (["halt"], ["a"])
        (mount.root / "f/b").touch()
    with share.snapshot():
        assert look()[1] == ["a", "b"]


def test_read_that_takes_longer_than_a_snapshot_lasts_is_not_repeated(mount: Mount) -> None:
    (mount.root / "f/a").write_bytes(b"x")
    with mount.share.snapshot():
        with mount.server.holding("read *"):
            mount.share.prefetch(["f/a"])
            wait_until(lambda: mount.server.begun)
            mount.clock.advance(2 * SNAPSHOT_LIFETIME_MS)
        assert [mount.share.read("f/a", 9) for _ in range(2)] == [b"x", b"x"]
    assert mount.server.begun == ["read f/a"]


def test_failed_prefetch_does_not_decide_the_read(mount: Mount) -> None:
    (mount.root / "f/a").write_bytes(b"x")
    with mount.share.snapshot():
        mount.server.errors["read *"] = ShareUnavailableError("the server is restarting")
        with pytest.raises(ShareUnavailableError):
            mount.share.read("f/a", 9)
        mount.server.errors.clear()
        assert mount.share.read("f/a", 9) == b"x"


def test_floods_are_read_directly_instead_of_being_kept(mount: Mount, monkeypatch) -> None:
    """SHARE-3."""
    monkeypatch.setattr(reads, "MAX_NAMES", 3)
    monkeypatch.setattr(reads, "MAX_HELD_BYTES", 2)
    for name in "abcd":
        (mount.root / "f" / name).write_text(name)
    ranked: list[str] = []

    def rank(name: str) -> str:
        ranked.append(name)
        return name

    with mount.share.snapshot():
        assert mount.share.list_entries("f", 2, rank) == [Entry("a", 1), Entry("b", 1)]
        assert sorted(ranked) == list("abcd")
        assert [mount.share.read(f"f/{name}", 9) for name in "abcabc"] == [b"a", b"b", b"c"] * 2
    assert mount.server.list_begun("read *") == ["read f/a", "read f/b", "read f/c", "read f/c"]


def test_postponed_changes_are_seen_at_once_and_made_in_order(mount: Mount) -> None:
    """SHARE-22."""
    share, outcomes = mount.share, list[bool]()
    (mount.root / "f/old").touch()
    with mount.server.holding("write f/a"):
        with share.write_behind("f", "mail", lambda: None) as first:
            share.write("f/a", b"one")
            share.remove("f/old")
            share.after_batch(outcomes.append)
        with share.write_behind("f", "mail", lambda: None) as second:
            share.write("f/b", b"two")
        with share.write_behind("f", "heartbeat", lambda: None) as other:
            share.write("f/c", b"three")
        assert other.finished.wait(10)
        assert share.list_entries("f", 9) == [Entry("a", 3), Entry("b", 3), Entry("c", 5)]
        assert share.read("f/b", 9) == b"two"
        with pytest.raises(MissingError):
            share.read("f/old", 9)
        assert (mount.root / "f/old").exists()
    share.write("f/b", b"last")  # It must not be overtaken by the postponed write.
    assert (first.is_durable, second.is_durable, outcomes) == (True, True, [])
    first.run_callbacks()
    assert outcomes == [True]
    changes = mount.server.list_ended("[wr][re][im]*")
    assert changes == ["write f/c", "write f/a", "remove f/old", "write f/b", "write f/b"]
    assert (mount.root / "f/b").read_bytes() == b"last"


def test_batch_stops_at_its_first_error_and_is_never_sent_later(mount: Mount) -> None:
    """SHARE-22."""
    share, outcomes = mount.share, list[bool]()
    (mount.root / "f/page").touch()
    mount.server.errors["write f/receipt"] = ShareDeniedError("it is read-only")
    with mount.server.holding("write *"):
        with share.write_behind("f", "mail", lambda: None):
            share.write("f/receipt", b"x")
            share.remove("f/page")
        with share.write_behind("f", "mail", lambda: None) as batch:
            share.write("f/built-on-it", b"x")
    batch.wait()
    with suppress(HomeError), share.write_behind("f", "mail", lambda: None):
        share.write("f/unsure", b"x")
        share.after_batch(outcomes.append)
        raise HomeError("the disk is full")
    assert (batch.is_durable, outcomes, share.list_names("f", 9)) == (False, [False], ["page"])


def test_batch_is_written_although_every_worker_is_stuck_in_an_earlier_mount(mount: Mount) -> None:
    with mount.server.holding("read *"), mount.share.snapshot():
        mount.share.prefetch(f"f/{number}" for number in range(MAX_IN_FLIGHT))
        with mount.share.write_behind("f", "mail", lambda: None) as batch:
            mount.share.write("f/receipt", b"x")
        batch.wait()
        assert (mount.root / "f/receipt").exists()


def test_page_in_flight_is_visible_on_its_machine_for_a_short_time(mount: Mount) -> None:
    """SHARE-24."""
    reader = mount.open()
    mount.share.loop_back(PAGE, b"page")
    assert reader.list_entries(INBOX, 9) == [Entry(PAGE.rpartition("/")[2], 4)]
    assert reader.read(PAGE, 9) == b"page"
    mount.skew_ms = SNAPSHOT_LIFETIME_MS  # Its sender was killed, and must find it missing.
    assert reader.list_names(INBOX, 9) == []
    assert not list(mount.root.with_name("loopback").iterdir())


def test_page_whose_write_fails_does_not_look_delivered(mount: Mount) -> None:
    """SHARE-24."""
    mount.server.errors["write *"] = ShareDeniedError("it is read-only")
    mount.share.loop_back(PAGE, b"page")
    with pytest.raises(ShareDeniedError):
        mount.share.write(PAGE, b"page")
    assert mount.open().list_names(INBOX, 9) == []


def test_write_outdates_the_reads_below_its_path(mount: Mount) -> None:
    share = mount.share
    with share.snapshot():
        with pytest.raises(MissingError):
            share.read("f/a/b", 9)
        share.write("f/a", b"a file")
        with pytest.raises(SpecialFileError):
            share.read("f/a/b", 9)
