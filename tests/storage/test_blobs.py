"""The bytes of attachments in a home: in a folder as in memory, and what a disk does."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from hashlib import sha256
from pathlib import Path

import pytest

from peer.mail.attachments import make_file_source, store_attachments
from peer.storage.blobs import BlobStore, FolderBlobStore, MemoryBlobStore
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


def test_a_content_is_kept_under_its_hash(blobs: BlobStore) -> None:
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


def test_parts_that_fail_leave_nothing(blobs: BlobStore) -> None:
    """SEND-1."""

    def failing() -> Iterator[bytes]:
        yield b"half"
        raise UsageError("it changed")

    with pytest.raises(UsageError):
        blobs.put(failing())
    assert blobs.list_sizes() == {}


def test_what_is_begun_is_gone_on_with(blobs: BlobStore) -> None:
    """ATT-2: by another process, too."""
    part = blobs.open_partial(NAME, "core")
    part.append(DATA[:10])
    part.close()
    assert blobs.get_size(NAME) is None
    part = blobs.open_partial(NAME, "core")
    assert part.size == 10
    part.append(DATA[10:])
    assert part.finish()
    assert blobs.list_sizes() == {NAME: len(DATA)}


def test_what_is_something_else_in_the_end_is_dropped(blobs: BlobStore) -> None:
    """ATT-1."""
    part = blobs.open_partial(NAME, "core")
    part.append(DATA[:-1] + b"?")
    assert not part.finish()
    assert blobs.list_sizes() == {}


def test_files_are_private(tmp_path: Path) -> None:
    blobs = FolderBlobStore(str(tmp_path / "blobs"))
    blobs.put([DATA])
    part = blobs.open_partial("a" * 64, "core")
    part.close()
    assert (tmp_path / "blobs").stat().st_mode & 0o777 == 0o700
    for file in (tmp_path / "blobs").iterdir():
        assert file.stat().st_mode & 0o777 == 0o600


def fetched(blobs: BlobStore, name: str, *parts: bytes) -> None:
    part = blobs.open_partial(name, "core")
    try:
        for data in parts:
            part.append(data)
        part.finish()
    finally:
        part.close()


def _fail(*_: object) -> None:
    raise OSError(28, "No space left on device")


@pytest.mark.parametrize(
    "use",
    [
        lambda blobs: blobs.put([DATA]),
        lambda blobs: fetched(blobs, "a" * 64, b"x"),
        lambda blobs: fetched(blobs, sha256(b"").hexdigest()),
    ],
)
def test_a_full_disk_is_told(
    use: Callable[[BlobStore], object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    blobs = FolderBlobStore(str(tmp_path / "blobs"))
    monkeypatch.setattr("peer.storage.blobs._write_all", _fail)
    monkeypatch.setattr("os.fsync", _fail)
    with pytest.raises(HomeError, match="make room"):
        use(blobs)


def test_a_folder_that_cannot_be_used_is_told(tmp_path: Path) -> None:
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
    def test_a_file_is_read_as_it_is(self, tmp_path: Path) -> None:
        (tmp_path / "a\nb.txt").write_bytes(DATA)
        source = make_file_source(str(tmp_path / "a\nb.txt"))
        assert source.name == "a_b.txt"
        assert b"".join(source.read()) == DATA

    def test_a_name_is_no_longer_than_a_line(self, tmp_path: Path) -> None:
        assert len(make_file_source("x" * 9_999).name) <= limits.line_chars_max
        assert make_file_source(os.fsdecode(b"\xff.txt")).name == "\ufffd.txt"

    def test_what_is_no_file_is_refused(self, tmp_path: Path) -> None:
        """ATT-1: at once; a FIFO is not waited for."""
        os.mkfifo(tmp_path / "fifo")
        for name, said in (("fifo", "no file"), (".", "cannot be read"), ("missing", "--attach")):
            with pytest.raises(UsageError, match=said):
                list(make_file_source(str(tmp_path / name)).read())

    def test_a_file_that_changes_meanwhile_is_refused(self, tmp_path: Path) -> None:
        """ATT-1: nobody could say what was sent."""
        file = tmp_path / "growing"
        file.write_bytes(bytes(2_000_000))
        parts = iter(make_file_source(str(file)).read())
        next(parts)
        with file.open("ab") as more:
            more.write(b"more")
        with pytest.raises(UsageError, match="changed while it was read"):
            list(parts)
        peer = make_network().peers["core"]
        assert (
            store_attachments(peer, [make_file_source(str(file))], encrypted=False)[
                0
            ].attachment.size
            == 2_000_004
        )


def test_two_who_fetch_one_content_do_not_mix_it(tmp_path: Path) -> None:
    """ATT-1: both would append to what is here, and neither would notice."""
    first = FolderBlobStore(str(tmp_path))
    second = FolderBlobStore(str(tmp_path))
    one = first.open_partial(NAME, "core")
    one.append(DATA[:1_000])
    with pytest.raises(HomeError, match="another process"):
        second.open_partial(NAME, "core")
    one.close()
    other = second.open_partial(NAME, "core")
    assert other.size == 1_000
    other.append(DATA[1_000:])
    assert other.finish()
    assert b"".join(first.read_chunks(NAME)) == DATA


def test_a_disk_that_lets_nothing_go_is_told(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    blobs = FolderBlobStore(str(tmp_path / "blobs"))
    kept = blobs.put([DATA])
    monkeypatch.setattr("os.unlink", _fail)
    with pytest.raises(HomeError, match="make room"):
        blobs.delete(kept.sha256)
    assert blobs.put([DATA]) == kept  # what is left over goes some day
