"""Private files in a home: permissions, atomic writes, and disk errors as `HomeError`."""

from __future__ import annotations

import errno
import gc
import os
import sqlite3
import sys
import threading
from contextlib import closing
from pathlib import Path

import pytest

from peer.home.config.settings_editor import save_setting
from peer.home.lock import try_acquire
from peer.home.storage import create_home
from peer.home.storage.paths import (
    archive_database,
    make_private_file,
    make_private_folder,
    write_private,
)
from peer.membership.join import request_new_key
from peer.membership.stewards.store import FolderArchive
from soma_protocol.errors import DamagedHomeError, HomeError
from tests.support.network import FolderNetwork


def test_write_on_a_read_only_disk_raises_home_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*arguments: object, **options: object) -> int:
        raise OSError(errno.EROFS, "Read-only file system")

    monkeypatch.setattr(os, "open", refuse)
    monkeypatch.setattr(os, "unlink", refuse)
    with pytest.raises(HomeError, match="read-only"):
        write_private(str(tmp_path / "file"), b"")


@pytest.mark.parametrize("call", ["open", "fsync", "replace"])
def test_failed_private_write_raises_home_error_and_keeps_the_old_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    def refuse(*arguments: object, **options: object) -> int:
        raise OSError(5, "Input/output error")

    (tmp_path / "file").write_bytes(b"before")
    with monkeypatch.context() as patch:
        patch.setattr(os, call, refuse)
        with pytest.raises(HomeError, match="Input/output error"):
            write_private(str(tmp_path / "file"), b"after")
    assert (tmp_path / "file").read_bytes() == b"before"
    assert os.listdir(tmp_path) == ["file"]


def test_private_write_accepts_a_name_without_a_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    write_private("file", b"whole")
    assert (tmp_path / "file").read_bytes() == b"whole"


def _match_posix_error(code: int) -> str | None:
    """Return the text of an error number, or None on Windows, which reports other errors."""
    return os.strerror(code) if os.name == "posix" else None


def test_unopenable_lock_file_raises_home_error(tmp_path: Path) -> None:
    (tmp_path / "lock").mkdir()
    with (
        pytest.raises(HomeError, match=_match_posix_error(errno.EISDIR)),
        try_acquire(str(tmp_path)),
    ):
        pass


def test_uncreatable_private_folder_raises_home_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(HomeError, match=_match_posix_error(errno.ENOTDIR)):
        make_private_folder(str(tmp_path / "file" / "folder"))


def test_unreadable_steward_archive_raises_instead_of_appearing_empty(tmp_path: Path) -> None:
    archive = FolderArchive(str(tmp_path))
    assert list(archive.read_all()) == []
    (tmp_path / "documents").write_bytes(b"")
    with pytest.raises(HomeError, match=_match_posix_error(errno.ENOTDIR)):
        list(archive.read_all())


def test_archiving_a_missing_database_still_moves_its_leftover_write_ahead_log(
    tmp_path: Path,
) -> None:
    """A new database at this path must not pick up the old log."""
    path = tmp_path / "home.db"
    (tmp_path / "home.db-wal").write_bytes(b"log")
    assert archive_database(str(path), "damaged") == f"{path}.damaged-1"
    assert os.listdir(tmp_path) == ["home.db.damaged-1-wal"]
    assert archive_database(str(path), "damaged") is None


@pytest.mark.parametrize(
    ("code", "is_damage"),
    [
        (sqlite3.SQLITE_CORRUPT, True),
        (sqlite3.SQLITE_IOERR_READ, True),
        (sqlite3.SQLITE_IOERR_SHORT_READ, True),
        (sqlite3.SQLITE_IOERR_WRITE, False),
        (sqlite3.SQLITE_IOERR_SHMSIZE, False),
        (sqlite3.SQLITE_NOTADB, True),
        (sqlite3.SQLITE_BUSY_RECOVERY, False),
        (sqlite3.SQLITE_LOCKED, False),
        (sqlite3.SQLITE_FULL, False),
        (sqlite3.SQLITE_READONLY_DIRECTORY, False),
        (sqlite3.SQLITE_CANTOPEN, False),
    ],
)
def test_only_corruption_and_read_errors_count_as_database_damage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int, is_damage: bool
) -> None:
    class Failing:
        def execute(self, *arguments: object) -> None:
            error = sqlite3.OperationalError(
                "the text is irrelevant, even if it says locked or full"
            )
            error.sqlite_errorcode = code
            raise error

    with closing(create_home(str(tmp_path / "home.db"), bytes)) as home:
        with monkeypatch.context() as patch:
            patch.setattr(home.db, "_connection", Failing())
            with pytest.raises(HomeError) as raised:
                home.db.read("SELECT 1")
        assert isinstance(raised.value, DamagedHomeError) is is_damage


@pytest.mark.integration
@pytest.mark.posix
def test_home_garbage_collected_in_another_thread_closes_its_database(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The garbage collector can run in any thread, such as a monitoring or timeout thread."""
    unraisable: list[object] = []
    monkeypatch.setattr(sys, "unraisablehook", unraisable.append)
    home = create_home(str(tmp_path / "home.db"), os.urandom)
    cycle: list[object] = [home]
    cycle.append(cycle)
    del home, cycle
    thread = threading.Thread(target=gc.collect)
    thread.start()
    thread.join()
    assert unraisable == []
    open_files = [
        os.path.realpath(f"/proc/self/fd/{descriptor}")
        for descriptor in os.listdir("/proc/self/fd")
    ]
    assert str(tmp_path / "home.db") not in open_files


@pytest.mark.integration
def test_closed_home_is_garbage_collected_in_another_thread_without_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    unraisable: list[object] = []
    monkeypatch.setattr(sys, "unraisablehook", unraisable.append)
    home = create_home(str(tmp_path / "home.db"), os.urandom)
    home.close()
    home.close()
    cycle: list[object] = [home]
    cycle.append(cycle)
    del home, cycle
    thread = threading.Thread(target=gc.collect)
    thread.start()
    thread.join()
    assert unraisable == []


@pytest.mark.posix
@pytest.mark.parametrize("mask", [0, 0o022, 0o077])
def test_all_home_files_are_private_under_any_umask(tmp_path: Path, mask: int) -> None:

    previous_mask = os.umask(mask)
    try:
        network = FolderNetwork(tmp_path, names=("core",))
        network.run_rounds()
        request_new_key(network.peers["core"])
        core = Path(network.folder("core"))
        save_setting(str(core), "run.poll_s", 3)
        network.peers["core"].blobs.put([b"an attachment"])
        network.peers["core"].blobs.open_partial("5d" * 32, "scout").close()
        modes = {path: path.stat().st_mode & 0o777 for path in Path(network.home).rglob("*")}
    finally:
        os.umask(previous_mask)
    network.close()
    names = {path.name for path in modes}
    assert {"home.db", "home.db-wal", "home.db-shm", "lock"} <= names
    assert {"key", "key.next", "blobs", "5d" * 32 + ".scout.part"} <= names
    assert {
        path.name: mode
        for path, mode in modes.items()
        if mode != (0o700 if path.is_dir() else 0o600)
    } == {}
    assert Path(network.home).stat().st_mode & 0o777 == 0o700


@pytest.mark.posix
def test_restrictive_umask_does_not_remove_the_owners_permissions(tmp_path: Path) -> None:
    folder = tmp_path / "a" / "b"
    previous_mask = os.umask(0o777)
    try:
        make_private_folder(str(folder))
        write_private(str(folder / "written"), b"")
        make_private_file(str(folder / "made"))
        with try_acquire(str(folder)):
            modes = {path.name: path.stat().st_mode & 0o777 for path in tmp_path.rglob("*")}
    finally:
        os.umask(previous_mask)
    assert modes == {"a": 0o700, "b": 0o700, "written": 0o600, "made": 0o600, "lock": 0o600}


def test_uncreatable_private_file_raises_home_error(tmp_path: Path) -> None:
    with pytest.raises(HomeError, match=os.strerror(errno.ENOENT)):
        make_private_file(str(tmp_path / "no" / "file"))


def test_export_file_can_be_written_to_the_current_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:

    monkeypatch.chdir(tmp_path)
    write_private("core.peer", b"x")
    assert (tmp_path / "core.peer").read_bytes() == b"x"
