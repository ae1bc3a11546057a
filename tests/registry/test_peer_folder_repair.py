"""A peer removes obstacles inside its own folder and touches nothing outside it."""

from __future__ import annotations

import pytest

from soma_protocol.errors import (
    MissingError,
    ShareDeniedError,
    ShareUnavailableError,
    SpecialFileError,
)
from soma_registry import layout, peer_folder
from soma_registry.memory import MemoryShare
from tests.registry.conftest import populate_share
from tests.support.faulty_share import Fault, FaultyShare

PATH = "peers/core/outbox/mail/scout/abcdefg2.1.page"


def test_writing_a_peers_own_file_creates_missing_parent_folders(share: MemoryShare) -> None:
    """LAYOUT-1."""
    for data in (b"one", b"two"):
        peer_folder.write_own_file(share, "core", PATH, data)
        assert share.read(PATH, 9) == data


@pytest.mark.parametrize(
    "obstacle",
    ["peers/core", "peers/core/outbox", "peers/core/outbox/mail", "peers/core/outbox/mail/scout"],
)
def test_peer_removes_a_file_that_sits_where_its_own_folder_belongs(
    share: MemoryShare, obstacle: str
) -> None:
    """LAYOUT-7: otherwise one junk file would make every tick fail."""
    if obstacle != "peers/core/outbox/mail/scout":
        share.remove(obstacle)
    share.write(obstacle, b"in the way")
    peer_folder.write_own_file(share, "core", PATH, b"mine")
    assert share.read(PATH, 9) == b"mine"


def test_peer_removes_a_folder_that_sits_where_its_own_file_belongs(share: MemoryShare) -> None:
    """LAYOUT-7."""
    share.make_folder(f"{PATH}/inside")
    peer_folder.write_own_file(share, "core", PATH, b"mine")
    assert share.read(PATH, 9) == b"mine"


def test_repairing_own_folder_does_not_remove_files_of_other_peers(share: MemoryShare) -> None:
    """LAYOUT-4."""
    share.write("peers/scout/notes", b"theirs")
    share.remove("peers/core")
    share.write("peers/core", b"in the way")
    recorder = FaultyShare(share)
    peer_folder.write_own_file(recorder, "core", PATH, b"mine")
    removed = [call.path for call in recorder.calls if call.op == "remove"]
    assert removed == ["peers/core"]
    assert share.read("peers/scout/notes", 9) == b"theirs"


def test_peer_creates_nothing_in_the_empty_mount_point_of_an_unmounted_drive(
    share: MemoryShare,
) -> None:
    """ROOT-5."""
    share.remove(layout.MARKER)
    share.remove("peers")
    with pytest.raises(ShareUnavailableError, match=layout.MARKER):
        peer_folder.write_own_file(share, "core", PATH, b"mine")
    with pytest.raises(ShareUnavailableError, match=layout.MARKER):
        peer_folder.ensure_peer_folders(share, "core")
    with pytest.raises(MissingError):
        share.list_names("peers", 9)


def test_unremovable_file_blocking_a_peers_own_path_raises_access_denied_error(
    share: MemoryShare,
) -> None:
    """SHARE-15."""
    share.remove("peers/core/outbox")
    share.write("peers/core/outbox", b"in the way")
    faulty = FaultyShare(share, [Fault(name="denied", op="remove", times=-1)])
    with pytest.raises(ShareDeniedError):
        peer_folder.write_own_file(faulty, "core", PATH, b"mine")


def test_restoring_a_peers_folder_structure_repairs_it_and_is_idempotent(
    share: MemoryShare,
) -> None:
    """LAYOUT-7."""
    share.write("peers/core/outbox/feed/abcdefg2.1.page", b"kept")
    share.remove("peers/core/inbox")
    share.write("peers/core/inbox", b"in the way")
    assert not peer_folder.has_required_folders(share, "core")
    for _ in range(2):
        peer_folder.ensure_peer_folders(share, "core")
    assert peer_folder.has_required_folders(share, "core")
    assert share.list_names("peers/core", 9) == ["inbox", "outbox", "receipts"]
    assert share.list_names("peers/core/outbox", 9) == ["feed", "mail"]
    assert share.read("peers/core/outbox/feed/abcdefg2.1.page", 9) == b"kept"


@pytest.mark.parametrize("part", ["inbox", "outbox/feed", "outbox", ""])
def test_missing_required_peer_folder_is_detected(share: MemoryShare, part: str) -> None:
    """LAYOUT-7."""
    assert peer_folder.has_required_folders(share, "core")
    share.remove(f"peers/core/{part}".rstrip("/"))
    assert not peer_folder.has_required_folders(share, "core")


class TransientObstacleShare(MemoryShare):
    """A share whose next `failures_left` calls of `make_folder` report a nonexistent obstacle."""

    def __init__(self) -> None:
        super().__init__()
        self.failures_left = 0

    def make_folder(self, path: str, shared: bool = False) -> None:
        if self.failures_left:
            self.failures_left -= 1
            raise SpecialFileError(f"{path}: something is in the way")
        super().make_folder(path, shared)


@pytest.mark.parametrize("path", ["peers/core/outbox", "peers/core/outbox/new/deeper"])
def test_creating_own_folder_is_retried_once_if_a_file_is_briefly_in_the_way(path: str) -> None:
    """LAYOUT-7."""
    share = TransientObstacleShare()
    populate_share(share)
    share.failures_left = 1
    peer_folder.ensure_own_folder(share, "core", path)
    assert share.list_names(path, 9) == (["feed", "mail"] if path.endswith("outbox") else [])
    share.failures_left = 2
    with pytest.raises(SpecialFileError):
        peer_folder.ensure_own_folder(share, "core", path)


def test_peer_does_not_remove_a_file_that_blocks_the_parent_of_its_own_folder(
    share: MemoryShare,
) -> None:
    """LAYOUT-4."""
    share.remove("peers")
    share.write("peers", b"in the way")
    with pytest.raises(SpecialFileError):
        peer_folder.write_own_file(share, "core", PATH, b"mine")
    assert share.read("peers", 99) == b"in the way"
