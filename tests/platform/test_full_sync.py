"""Durable writes on macOS, with a stand-in for `fcntl`."""

from __future__ import annotations

import errno
import os
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from peer.home.storage.database import Database
from peer.home.storage.paths import write_private
from soma_registry.folder import FolderShare
from soma_registry.platform import sync_file


@pytest.fixture
def macos(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Return a mock that receives the `fcntl` and `fsync` calls of a simulated macOS."""
    system = Mock(F_FULLFSYNC=51)
    monkeypatch.setattr("soma_registry.platform.sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setitem(sys.modules, "fcntl", system)
    monkeypatch.setattr(os, "fsync", system.fsync)
    return system


@pytest.mark.posix
def test_home_and_shared_folder_fully_flush_files_and_directories(
    macos: Mock, tmp_path: Path
) -> None:
    flushed = set()
    macos.fcntl.side_effect = lambda fd, command: flushed.add((os.fstat(fd).st_ino, command))
    (tmp_path / "share").mkdir()
    write_private(str(tmp_path / "key"), b"x")
    FolderShare(str(tmp_path / "share"), "core", lambda: "1").write("page", b"x")
    paths = [tmp_path, *tmp_path.rglob("*")]
    assert flushed == {(path.stat().st_ino, macos.F_FULLFSYNC) for path in paths}
    macos.fsync.assert_not_called()


@pytest.mark.parametrize("code", [errno.ENOTSUP, errno.EINVAL, errno.ENOTTY])
def test_drive_without_full_flush_gets_a_plain_fsync(macos: Mock, code: int) -> None:
    macos.fcntl.side_effect = OSError(code, "refused")
    sync_file(7)
    macos.fsync.assert_called_once_with(7)


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC])
def test_lost_write_is_not_hidden_by_the_fallback(macos: Mock, code: int) -> None:
    macos.fcntl.side_effect = OSError(code, "lost")
    with pytest.raises(OSError):
        sync_file(7)


def test_database_asks_sqlite_for_full_flushes(tmp_path: Path) -> None:
    with closing(Database(str(tmp_path / "home.db"), create=True)) as database:
        assert database.read("PRAGMA fullfsync") == [(1,)]
