"""The fast path for files with a known digest returns the whole content or None."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from soma_registry.filesystem import DirectoryHandle, read_unchecked


@pytest.fixture
def directory(tmp_path: Path) -> DirectoryHandle:
    (tmp_path / "beat").write_bytes(b"known")
    return DirectoryHandle(None, f"{tmp_path}/")


def test_fast_file_read_returns_none_for_oversized_or_partly_read_file(
    directory: DirectoryHandle, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SHARE-5."""
    assert read_unchecked(directory, "beat", 5) == b"known"
    assert read_unchecked(directory, "beat", 4) is None
    monkeypatch.setattr(os, "read", lambda descriptor, size: b"know")
    assert read_unchecked(directory, "beat", 5) is None


def test_fast_file_read_returns_none_for_missing_file_or_folder(
    directory: DirectoryHandle, tmp_path: Path
) -> None:
    """SHARE-5: the caller then uses the checked read, which raises the right error."""
    (tmp_path / "folder").mkdir()
    assert read_unchecked(directory, "nothing", 9) is None
    assert read_unchecked(directory, "folder", 1 << 20) is None


def test_fast_file_read_returns_none_and_closes_descriptor_on_io_error(
    directory: DirectoryHandle, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SHARE-5, SHARE-15."""
    closed: list[int] = []
    close = os.close

    def failing(descriptor: int, size: int) -> bytes:
        raise OSError(5, "Input/output error")

    def counted(descriptor: int) -> None:
        closed.append(descriptor)
        close(descriptor)

    monkeypatch.setattr(os, "read", failing)
    monkeypatch.setattr(os, "close", counted)
    assert read_unchecked(directory, "beat", 9) is None
    assert len(closed) == 1
