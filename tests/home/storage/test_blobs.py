"""The folder and in-memory blob stores, disk failures, and attachment sources."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from hashlib import sha256
from pathlib import Path

import pytest

from peer.bus.mail.attachments import join_attachments, make_file_source, store_attachments
from peer.home.storage.mail.blobs import BlobStore, FolderBlobStore, MemoryBlobStore
from soma_protocol import limits
from soma_protocol.errors import HomeError, UsageError
from tests.support.network import make_network

DATA = bytes(range(256)) * 5_000
NAME = sha256(DATA).hexdigest()


@pytest.fixture(params=["folder", "memory"])
def blobs(request: pytest.FixtureRequest, tmp_path: Path) -> BlobStore:
    return (
        FolderBlobStore(str(tmp_path / "blobs")) if request.param == "folder" else MemoryBlobStore()
    )


def test_blob_is_stored_read_and_deleted_by_its_hash(blobs: BlobStore) -> None:
    """ATT-1."""
    assert blobs.list_sizes() == {}
    for _ in range(2):
        assert blobs.put([DATA[:1_000], b"", DATA[1_000:]]) == (NAME, len(DATA))
    assert blobs.get_size(NAME) == len(DATA)
    assert b"".join(blobs.read_chunks(NAME)) == DATA
    assert blobs.list_sizes() == {NAME: len(DATA)}
    for _ in range(2):
        blobs.delete(NAME)
    assert blobs.get_size(NAME) is None
    with pytest.raises(HomeError):
        list(blobs.read_chunks(NAME))


def test_error_while_storing_an_attachment_leaves_no_file_behind(blobs: BlobStore) -> None:
    """SEND-1."""

    def failing() -> Iterator[bytes]:
        yield b"half"
        raise UsageError("it changed")

    with pytest.raises(UsageError):
        blobs.put(failing())
    assert blobs.list_sizes() == {}


def test_partial_download_can_be_resumed(blobs: BlobStore) -> None:
    """ATT-2."""
    partial = blobs.open_partial(NAME, "core")
    partial.append(DATA[:10])
    partial.close()
    assert blobs.get_size(NAME) is None
    partial = blobs.open_partial(NAME, "core")
    assert partial.size == 10
    partial.append(DATA[10:])
    assert partial.finish()
    assert blobs.list_sizes() == {NAME: len(DATA)}


def test_download_with_wrong_hash_is_discarded(blobs: BlobStore) -> None:
    """ATT-1."""
    partial = blobs.open_partial(NAME, "core")
    partial.append(DATA[:-1] + b"?")
    assert not partial.finish()
    assert blobs.list_sizes() == {}


@pytest.mark.posix
def test_blob_files_are_readable_only_by_their_owner(tmp_path: Path) -> None:
    blobs = FolderBlobStore(str(tmp_path / "blobs"))
    blobs.put([DATA])
    partial = blobs.open_partial("a" * 64, "core")
    partial.close()
    assert (tmp_path / "blobs").stat().st_mode & 0o777 == 0o700
    for file in (tmp_path / "blobs").iterdir():
        assert file.stat().st_mode & 0o777 == 0o600


def download_blob(blobs: BlobStore, name: str, *chunks: bytes) -> None:
    partial = blobs.open_partial(name, "core")
    try:
        for data in chunks:
            partial.append(data)
        partial.finish()
    finally:
        partial.close()


def _raise_disk_full(*_: object) -> None:
    raise OSError(28, "No space left on device")


@pytest.mark.parametrize(
    "write",
    [
        lambda blobs: blobs.put([DATA]),
        lambda blobs: download_blob(blobs, "a" * 64, b"x"),
        lambda blobs: download_blob(blobs, sha256(b"").hexdigest()),
    ],
)
def test_full_disk_raises_home_error_on_write(
    write: Callable[[BlobStore], object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    blobs = FolderBlobStore(str(tmp_path / "blobs"))
    monkeypatch.setattr("peer.home.storage.mail.blobs._write_all", _raise_disk_full)
    monkeypatch.setattr("os.fsync", _raise_disk_full)
    with pytest.raises(HomeError, match="No space left on device"):
        write(blobs)


def test_unusable_blob_folder_raises_home_error(tmp_path: Path) -> None:
    (tmp_path / "blobs").write_bytes(b"in the way")
    blobs = FolderBlobStore(str(tmp_path / "blobs"))
    with pytest.raises(HomeError):
        blobs.list_sizes()
    with pytest.raises(HomeError):
        blobs.put([b"x"])
    (tmp_path / "other" / f"{NAME}.core.part").mkdir(parents=True)
    with pytest.raises(HomeError):
        FolderBlobStore(str(tmp_path / "other")).open_partial(NAME, "core")


class TestSources:
    @pytest.mark.posix
    def test_attaching_a_file_keeps_its_content_and_sanitizes_its_name(
        self, tmp_path: Path
    ) -> None:
        (tmp_path / "a\nb.txt").write_bytes(DATA)
        source = make_file_source(str(tmp_path / "a\nb.txt"))
        assert source.name == "a_b.txt"
        assert b"".join(source.read()) == DATA

    @pytest.mark.posix
    def test_attachment_name_is_truncated_and_made_valid_unicode(self, tmp_path: Path) -> None:
        assert len(make_file_source("x" * 9_999).name) <= limits.line_chars_max
        assert make_file_source(os.fsdecode(b"\xff.txt")).name == "\ufffd.txt"

    @pytest.mark.posix
    def test_fifo_directory_or_missing_file_cannot_be_attached(self, tmp_path: Path) -> None:
        """ATT-1."""
        os.mkfifo(tmp_path / "fifo")
        for name, message in (
            ("fifo", "not a regular file"),
            (".", "Is a directory"),
            ("missing", "No such file"),
        ):
            with pytest.raises(UsageError, match=message):
                list(make_file_source(str(tmp_path / name)).read())

    def test_file_that_changes_while_being_read_is_rejected(self, tmp_path: Path) -> None:
        """ATT-1."""
        file = tmp_path / "growing"
        file.write_bytes(bytes(2_000_000))
        chunks = iter(make_file_source(str(file)).read())
        next(chunks)
        with file.open("ab") as writer:
            writer.write(b"more")
        with pytest.raises(UsageError, match=" changed "):
            list(chunks)
        peer = make_network().peers["core"]
        stored = store_attachments(peer, [make_file_source(str(file))])
        assert len(join_attachments(peer, stored)) == 2_000_004


def test_concurrent_download_of_the_same_blob_is_refused(tmp_path: Path) -> None:
    """ATT-1."""
    first = FolderBlobStore(str(tmp_path))
    second = FolderBlobStore(str(tmp_path))
    download = first.open_partial(NAME, "core")
    download.append(DATA[:1_000])
    with pytest.raises(HomeError, match=NAME[:8]):
        second.open_partial(NAME, "core")
    download.close()
    resumed = second.open_partial(NAME, "core")
    assert resumed.size == 1_000
    resumed.append(DATA[1_000:])
    assert resumed.finish()
    assert b"".join(first.read_chunks(NAME)) == DATA


def test_failed_blob_deletion_raises_home_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    blobs = FolderBlobStore(str(tmp_path / "blobs"))
    blob = blobs.put([DATA])
    monkeypatch.setattr("os.unlink", _raise_disk_full)
    with pytest.raises(HomeError, match="No space left on device"):
        blobs.delete(blob.sha256)
    assert blobs.put([DATA]) == blob  # A leftover temporary file is not an error.
