"""The quick look at a file whose digest is known: the whole bytes, or nothing."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from soma_registry.filesystem import DirectoryHandle, read_unchecked


@pytest.fixture
def spot(tmp_path: Path) -> DirectoryHandle:
    (tmp_path / "beat").write_bytes(b"known")
    return DirectoryHandle(None, f"{tmp_path}/")


def test_a_file_is_seen_whole_or_not_at_all(
    spot: DirectoryHandle, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SHARE-7, SHARE-8: neither a beginning nor more than was asked for."""
    assert read_unchecked(spot, "beat", 5) == b"known"
    assert read_unchecked(spot, "beat", 4) is None
    monkeypatch.setattr(os, "read", lambda descriptor, size: b"know")
    assert read_unchecked(spot, "beat", 5) is None


def test_what_is_missing_or_no_file_is_left_to_the_careful_way(
    spot: DirectoryHandle, tmp_path: Path
) -> None:
    """SHARE-8: so that its error is the one that reading gives."""
    (tmp_path / "folder").mkdir()
    assert read_unchecked(spot, "nothing", 9) is None
    assert read_unchecked(spot, "folder", 1 << 20) is None


def test_a_drive_that_fails_in_the_middle_is_left_to_the_careful_way(
    spot: DirectoryHandle, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SHARE-8, SHARE-18: and the handle is closed."""
    closed: list[int] = []
    close = os.close

    def failing(descriptor: int, size: int) -> bytes:
        raise OSError(5, "Input/output error")

    def counted(descriptor: int) -> None:
        closed.append(descriptor)
        close(descriptor)

    monkeypatch.setattr(os, "read", failing)
    monkeypatch.setattr(os, "close", counted)
    assert read_unchecked(spot, "beat", 9) is None
    assert len(closed) == 1
