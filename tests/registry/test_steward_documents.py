"""Publishing, listing and reading the marker and steward documents."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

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
)
from soma_registry import layout, steward_documents
from soma_registry.folder import FolderShare
from soma_registry.memory import MemoryShare
from tests.support.faulty_share import FaultyShare
from tests.support.protocol_checks import verify_non_root_document
from tests.support.samples import CHARTER_DATA, ORDER_DATA, ROOT_DATA, ROSTER_DATA, TRUST


def verify_samples() -> list[StewardDocument]:
    stewards = [
        verify_non_root_document(data, TRUST) for data in (CHARTER_DATA, ROSTER_DATA, ORDER_DATA)
    ]
    return [verify_first_root(ROOT_DATA), *stewards]


def test_published_steward_documents_are_listed_and_read_unchanged(share: MemoryShare) -> None:
    """LAYOUT-1."""
    for document in verify_samples():
        steward_documents.publish_document(share, document)
    paths = list(steward_documents.iter_document_paths(share))
    assert sorted(path.partition("/")[0] for path in paths) == ["charter"] * 3 + ["orders"]
    assert {steward_documents.fetch_document(share, path) for path in paths} == {
        ROOT_DATA,
        CHARTER_DATA,
        ROSTER_DATA,
        ORDER_DATA,
    }


def test_listing_steward_documents_ignores_junk_and_documents_in_the_wrong_folder(
    share: MemoryShare,
) -> None:
    """LAYOUT-1."""
    for document in verify_samples():
        folder, _, name = layout.document_path(
            document.type, document.number, document.hash
        ).partition("/")
        other = layout.ORDERS if folder == layout.CHARTER else layout.CHARTER
        share.write(f"{other}/{name}", document.data)
    share.write("charter/readme.txt", b"hello")
    assert list(steward_documents.iter_document_paths(share)) == []


@pytest.mark.parametrize("folder", [layout.CHARTER, layout.ORDERS])
def test_listing_steward_documents_raises_if_their_folder_is_replaced_by_a_file(
    share: MemoryShare, folder: str
) -> None:
    """HALT-5: treating it as empty could hide a halt."""
    share.remove(folder)
    share.write(folder, b"a file")
    with pytest.raises(ShareUnavailableError, match=f"^[^(]* {folder}/"):
        list(steward_documents.iter_document_paths(share))


@pytest.mark.parametrize(
    ("folder", "name"),
    [(layout.CHARTER, "{}.roster.0123abcd.json"), (layout.ORDERS, "{}23456789abcdef.json")],
)
@pytest.mark.parametrize("count", [0, 2, 3, 4, 6, 7, 50])
def test_iteration_yields_every_steward_document_once_despite_listing_limit(
    share: MemoryShare, folder: str, name: str, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HALT-9, LAYOUT-1."""
    monkeypatch.setattr(steward_documents, "MAX_LISTED_NAMES", 3)
    for number in range(10):
        share.write(f"{folder}/junk{number}", b"x")
    paths = [f"{folder}/{name.format(10 + number)}" for number in range(count)]
    for path in paths:
        share.write(path, b"x")
    assert list(steward_documents.iter_document_paths(share)) == paths


def test_truncated_listing_of_steward_documents_keeps_those_the_caller_ranks_first(
    share: MemoryShare,
) -> None:
    """LAYOUT-1."""
    for number in range(10, 20):
        share.write(f"orders/{number}23456789abcdef.json", b"x")
        share.write(f"orders/{number}.txt", b"x")
    paths = steward_documents.list_document_paths(
        share, 2, lambda path: path[::-1] if "17" not in path else ""
    )
    assert paths == ["orders/1723456789abcdef.json", "orders/1023456789abcdef.json"]


def test_steward_document_at_size_limit_can_be_read_but_larger_one_cannot(
    share: MemoryShare,
) -> None:
    """ENV-1."""
    share.write("orders/0123456789abcdef.json", b"x" * limits.steward_bytes_max)
    data = steward_documents.fetch_document(share, "orders/0123456789abcdef.json")
    assert len(data) == limits.steward_bytes_max
    share.write("orders/0123456789abcdef.json", b"x" * (limits.steward_bytes_max + 1))
    with pytest.raises(OversizedError):
        steward_documents.fetch_document(share, "orders/0123456789abcdef.json")
    with pytest.raises(MissingError):
        steward_documents.fetch_document(share, "orders/fedcba9876543210.json")


def test_empty_mount_point_and_unrelated_folder_raise_different_errors() -> None:
    """ROOT-5."""
    share = MemoryShare()
    with pytest.raises(ShareUnavailableError, match="mount"):
        steward_documents.fetch_marker(share)
    share.write("holiday.jpg", b"x")
    with pytest.raises(WrongShareError, match="`peer init`"):
        steward_documents.fetch_marker(share)
    share.write(layout.MARKER, b"{}")
    assert steward_documents.fetch_marker(share) == b"{}"


def test_oversized_network_id_file_is_rejected(share: MemoryShare) -> None:
    """ENV-1."""
    share.write(layout.MARKER, b"x" * (limits.steward_bytes_max + 4_097))
    with pytest.raises(OversizedError):
        steward_documents.fetch_marker(share)


def test_reading_steward_documents_writes_nothing(share: MemoryShare) -> None:
    """ROOT-5."""
    recorder = FaultyShare(share)
    steward_documents.fetch_marker(recorder)
    assert not list(steward_documents.iter_document_paths(recorder))
    assert {call.op for call in recorder.calls} == {"read", "names"}


def test_only_inboxes_and_common_top_level_folders_are_world_writable_and_sticky(
    folder: FolderShare, tmp_path: Path
) -> None:
    """LAYOUT-5."""
    modes = {
        path.relative_to(tmp_path).as_posix(): stat.S_IMODE(path.stat().st_mode)
        for path in tmp_path.rglob("*")
        if path.is_dir()
    }
    shared = {name for name, mode in modes.items() if mode == 0o1777}
    assert shared == {"charter", "orders", "peers", "peers/core/inbox", "peers/scout/inbox"}
    assert {mode for name, mode in modes.items() if name not in shared} == {0o755}
