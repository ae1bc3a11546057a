"""Attachment blobs, which are stored in their author's folder."""

from __future__ import annotations

import pytest

from soma_protocol.errors import MissingError
from soma_registry import blobs, layout
from soma_registry.memory import MemoryShare

A = "a" * 64
B = "b" * 64
C = "c" * 64


def test_published_blob_is_listed_with_size_until_removed(share: MemoryShare) -> None:
    """LAYOUT-1, ATT-3."""
    assert blobs.get_blob_sizes(share, "core", {A}) == {}
    assert blobs.scan_own_blobs(share, "core") == {}
    for name, data in ((A, b"one"), (B, b"")):
        blobs.publish_blob(share, "core", name, lambda data=data: [data[:1], data[1:]])  # type: ignore[misc]
    assert share.read(f"peers/core/blobs/{A}", 9) == b"one"
    assert blobs.get_blob_sizes(share, "core", {A, C}) == {A: 3}
    assert blobs.scan_own_blobs(share, "core") == {A: 3, B: 0}
    for _ in range(2):
        blobs.remove_blob(share, "core", A)
    assert blobs.scan_own_blobs(share, "core") == {B: 0}


def test_peer_removes_files_and_folders_that_block_its_own_blob_storage(share: MemoryShare) -> None:
    """LAYOUT-7."""
    share.write("peers/core/blobs", b"in the way")
    assert blobs.get_blob_sizes(share, "core", {A}) == {}
    assert blobs.scan_own_blobs(share, "core") == {}
    assert share.list_names("peers/core/blobs", 9) == []
    share.make_folder(f"peers/core/blobs/{A}/deep")
    assert blobs.scan_own_blobs(share, "core") == {A: None}
    blobs.publish_blob(share, "core", A, lambda: [b"mine"])
    assert blobs.scan_own_blobs(share, "core") == {A: 4}


def test_scanning_own_blob_folder_removes_files_that_are_not_blobs(share: MemoryShare) -> None:
    share.make_folder("peers/core/blobs")
    for name in ("README", "A" * 64, "a" * 63, f"{A}.part"):
        share.write(f"peers/core/blobs/{name}", b"junk")
    blobs.publish_blob(share, "core", A, lambda: [b"mine"])
    assert blobs.scan_own_blobs(share, "core") == {A: 4}
    assert share.list_names("peers/core/blobs", 9) == [A]


@pytest.mark.parametrize("name", ["a" * 63, "a" * 65, "A" * 64, "g" * 64, f"{A}\n", ""])
def test_blob_name_must_be_lowercase_sha256(name: str) -> None:
    """LAYOUT-1."""
    assert not layout.is_blob_file(name)
    assert layout.is_blob_file(A)


def test_removing_missing_blob_succeeds(share: MemoryShare) -> None:
    with pytest.raises(MissingError):
        share.read_range(blobs.blob_path("core", A), 0, 1)
    blobs.remove_blob(share, "core", A)
