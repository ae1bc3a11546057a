"""The marker and the steward documents on the share: found by name, read with caps."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

from peer.simulation.faulty_share import FaultyShare
from soma_protocol import limits
from soma_protocol.errors import (
    MissingError,
    OversizedError,
    ShareUnavailableError,
    WrongShareError,
)
from soma_protocol.governance.verify import (
    StewardDocument,
    verify_first_root,
    verify_non_root_document,
)
from soma_registry import layout, steward_documents
from soma_registry.folder import FolderShare
from soma_registry.memory import MemoryShare
from tests.support.samples import CHARTER_DATA, ORDER_DATA, ROOT_DATA, ROSTER_DATA, TRUST


def opened() -> list[StewardDocument]:
    stewards = [
        verify_non_root_document(data, TRUST) for data in (CHARTER_DATA, ROSTER_DATA, ORDER_DATA)
    ]
    return [verify_first_root(ROOT_DATA), *stewards]


def test_placed_documents_are_found(share: MemoryShare) -> None:
    """LAYOUT-1: each under its number, type and hash, with its bytes as they were signed."""
    for document in opened():
        steward_documents.publish_document(share, document)
    paths = list(steward_documents.iter_document_paths(share))
    assert sorted(path.partition("/")[0] for path in paths) == ["charter"] * 3 + ["orders"]
    assert {steward_documents.fetch_document(share, path) for path in paths} == {
        ROOT_DATA,
        CHARTER_DATA,
        ROSTER_DATA,
        ORDER_DATA,
    }


def test_junk_is_ignored(share: MemoryShare) -> None:
    """LAYOUT-2: and documents in the wrong folder."""
    for document in opened():
        folder, _, name = layout.document_path(
            document.type, document.number, document.digest
        ).partition("/")
        other = layout.ORDERS if folder == layout.CHARTER else layout.CHARTER
        share.write(f"{other}/{name}", document.data)
    share.write("charter/readme.txt", b"hello")
    assert list(steward_documents.iter_document_paths(share)) == []


@pytest.mark.parametrize("folder", [layout.CHARTER, layout.ORDERS])
def test_a_folder_that_is_no_folder_is_an_error(share: MemoryShare, folder: str) -> None:
    """HALT-6: a halt could be hidden there."""
    share.remove(folder)
    share.write(folder, b"a file")
    with pytest.raises(ShareUnavailableError, match=f"{folder}/ cannot be listed"):
        list(steward_documents.iter_document_paths(share))


@pytest.mark.parametrize(
    ("folder", "name"),
    [(layout.CHARTER, "{}.roster.0123abcd.json"), (layout.ORDERS, "{}23456789abcdef.json")],
)
@pytest.mark.parametrize("count", [0, 2, 3, 4, 6, 7, 50])
def test_who_must_have_seen_all_sees_all_of_a_flood(
    share: MemoryShare, folder: str, name: str, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HALT-9, LAYOUT-2: each once, with a few names in memory; another form crowds out nothing."""
    monkeypatch.setattr(steward_documents, "names_max", 3)
    for number in range(10):
        share.write(f"{folder}/junk{number}", b"x")
    placed = [f"{folder}/{name.format(10 + number)}" for number in range(count)]
    for path in placed:
        share.write(path, b"x")
    assert list(steward_documents.iter_document_paths(share)) == placed


def test_of_a_flood_only_what_comes_first_is_listed(share: MemoryShare) -> None:
    """LAYOUT-2: by a rank of the paths, so many of each folder."""
    for number in range(10, 20):
        share.write(f"orders/{number}23456789abcdef.json", b"x")
        share.write(f"orders/{number}.txt", b"x")
    found = steward_documents.list_document_paths(
        share, 2, lambda path: path[::-1] if "17" not in path else ""
    )
    assert found == ["orders/1723456789abcdef.json", "orders/1023456789abcdef.json"]


def test_a_document_is_as_large_as_its_limit_and_no_larger(share: MemoryShare) -> None:
    """ENV-1: 1 MiB."""
    share.write("orders/0123456789abcdef.json", b"x" * limits.steward_bytes_max)
    data = steward_documents.fetch_document(share, "orders/0123456789abcdef.json")
    assert len(data) == limits.steward_bytes_max
    share.write("orders/0123456789abcdef.json", b"x" * (limits.steward_bytes_max + 1))
    with pytest.raises(OversizedError):
        steward_documents.fetch_document(share, "orders/0123456789abcdef.json")
    with pytest.raises(MissingError):
        steward_documents.fetch_document(share, "orders/fedcba9876543210.json")


def test_the_marker_is_told_from_an_empty_mount_point_and_another_folder() -> None:
    """TICK-4: three places where no messages are found, and two of them are errors."""
    share = MemoryShare()
    with pytest.raises(ShareUnavailableError, match="mount"):
        steward_documents.fetch_marker(share)
    share.write("holiday.jpg", b"x")
    with pytest.raises(WrongShareError, match="no network"):
        steward_documents.fetch_marker(share)
    share.write(layout.MARKER, b"{}")
    assert steward_documents.fetch_marker(share) == b"{}"


def test_the_marker_has_a_limit(share: MemoryShare) -> None:
    """ENV-1: it holds a root, which has one."""
    share.write(layout.MARKER, b"x" * (limits.steward_bytes_max + 4_097))
    with pytest.raises(OversizedError):
        steward_documents.fetch_marker(share)


def test_reading_writes_nothing(share: MemoryShare) -> None:
    """ROOT-5: looking at a share leaves no trace."""
    watched = FaultyShare(share)
    steward_documents.fetch_marker(watched)
    assert not list(steward_documents.iter_document_paths(watched))
    assert {call.op for call in watched.calls} == {"read", "names"}


def test_who_may_create_files_where(folder: FolderShare, tmp_path: Path) -> None:
    """LAYOUT-5: the sticky, open folders are those where others write, and no others."""
    modes = {
        path.relative_to(tmp_path).as_posix(): stat.S_IMODE(path.stat().st_mode)
        for path in tmp_path.rglob("*")
        if path.is_dir()
    }
    shared = {name for name, mode in modes.items() if mode == 0o1777}
    assert shared == {"charter", "orders", "peers", "peers/core/inbox", "peers/scout/inbox"}
    assert {mode for name, mode in modes.items() if name not in shared} == {0o755}
