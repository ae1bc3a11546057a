"""What a drive does is found out by doing it there; what that means is said in words."""

from __future__ import annotations

import errno
import os
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from peer.health.doctor.drives import classify_drive, list_drive_weaknesses, select_watch_mode
from soma_protocol.errors import ShareDeniedError, ShareError
from soma_registry import probe as probing
from soma_registry.probe import PROBE_FOLDER, DriveCapabilities, probe_drive

GOOD = DriveCapabilities(
    supports_replace=True,
    supports_exclusive_create=True,
    syncs_files=True,
    syncs_folders=True,
    case_insensitive=False,
    mtime_resolution_ns=1,
    write_ms=0,
    list_ms=0,
    supports_change_events=True,
)


def tried(folder: Path) -> DriveCapabilities:
    return probe_drive(str(folder), count().__next__)


def test_a_local_disk_has_nothing_to_tell(tmp_path: Path) -> None:
    found = tried(tmp_path)
    assert found.mtime_resolution_ns <= 1_000
    assert found.supports_change_events
    assert list_drive_weaknesses(found) == []
    assert list(tmp_path.iterdir()) == []


def test_what_a_probe_that_died_left_is_no_obstacle(tmp_path: Path) -> None:
    (tmp_path / PROBE_FOLDER).mkdir()
    (tmp_path / PROBE_FOLDER / "file-0").write_bytes(b"old")
    assert list_drive_weaknesses(tried(tmp_path)) == []
    assert list(tmp_path.iterdir()) == []


def test_a_drive_that_refuses_is_an_error_of_the_share(tmp_path: Path) -> None:
    (tmp_path / PROBE_FOLDER).write_bytes(b"in the way")
    with pytest.raises(OSError, match="File exists") as raised:
        os.mkdir(tmp_path / PROBE_FOLDER)
    assert raised.value.errno == errno.EEXIST
    with pytest.raises(Exception, match=PROBE_FOLDER):
        tried(tmp_path)


def test_a_drive_without_permission(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(os, "mkdir", refuse)
    with pytest.raises(ShareDeniedError):
        tried(tmp_path)


def refuses(code: int) -> Any:
    def call(*_: object, **__: object) -> None:
        raise OSError(code, os.strerror(code))

    return call


def test_a_drive_that_knows_no_sync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "fsync", refuses(errno.EINVAL))
    assert list_drive_weaknesses(tried(tmp_path)) == ["it does not say when data is safe"]


def test_a_drive_with_coarse_dates_that_ignores_case(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = os.utime
    exists = os.path.exists
    monkeypatch.setattr(os, "utime", lambda path, ns: real(path, ns=(0, ns[1] // 10**10 * 10**10)))
    monkeypatch.setattr(os.path, "exists", lambda path: exists(str(path).replace("FILE", "file")))
    assert list_drive_weaknesses(tried(tmp_path)) == [
        "names that differ in case only are one",
        "files are dated to 2 s",
    ]


def test_a_drive_on_which_both_win(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(probing, "_flags", os.O_WRONLY | os.O_CREAT)
    assert list_drive_weaknesses(tried(tmp_path)) == ["two machines can create one file at once"]


def test_a_slow_drive(tmp_path: Path) -> None:
    found = probe_drive(str(tmp_path), count(0, 150).__next__)
    assert list_drive_weaknesses(found) == ["a file takes 150 ms to place, a listing 150 ms"]


@pytest.mark.parametrize(
    ("type_", "called", "watching"),
    [
        ("ext4", "a local disk", "native"),
        ("tmpfs", "a local disk", "native"),
        ("", "a local disk", "native"),
        ("cifs", "an SMB share", "polling"),
        ("smb3", "an SMB share", "polling"),
        ("nfs4", "an NFS mount", "polling"),
        ("fuse.sshfs", "an SSH mount", "polling"),
        ("fuse.rclone", "a cloud drive", "polling"),
        ("fuse.something", "a FUSE mount", "polling"),
        ("fuseblk", "an NTFS drive", "native"),
        ("vfat", "a FAT drive", "native"),
        ("exfat", "an exFAT drive", "native"),
    ],
)
def test_kinds(tmp_path: Path, type_: str, called: str, watching: str) -> None:
    kind = classify_drive(type_, str(tmp_path))
    assert (kind.label, kind.watch_mode) == (called, watching)


def test_a_synchronised_folder_is_known_by_its_marker(tmp_path: Path) -> None:
    (tmp_path / ".stfolder").mkdir()
    assert classify_drive("ext4", str(tmp_path)).label == "a Syncthing folder"


def test_a_sync_that_fails_is_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "fsync", refuses(errno.EIO))
    with pytest.raises(ShareError):
        tried(tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_a_drive_that_cannot_replace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    real = os.replace

    def replace(source: str, target: str) -> None:
        if source.endswith("other"):
            raise FileExistsError(errno.EEXIST, "File exists")
        real(source, target)

    monkeypatch.setattr(os, "replace", replace)
    assert list_drive_weaknesses(tried(tmp_path)) == ["a file cannot be replaced in one step"]


def test_whoever_loses_may_be_told_so_in_other_words(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = os.open

    def opened(path: str, flags: int, mode: int = 0o777) -> int:
        try:
            return real(path, flags, mode)
        except FileExistsError as error:
            raise PermissionError(errno.EPERM, "Operation not permitted") from error

    monkeypatch.setattr(os, "open", opened)
    assert tried(tmp_path).supports_exclusive_create


def test_where_folders_cannot_be_opened(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(probing, "_posix", False)
    assert tried(tmp_path).syncs_folders


def test_where_no_more_folders_can_be_watched_changes_are_looked_for(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from watchdog.observers import Observer

    def refuse(self: object) -> None:
        raise OSError(errno.ENOSPC, "inotify watch limit reached")

    monkeypatch.setattr(Observer, "start", refuse)
    found = tried(tmp_path)
    assert not found.supports_change_events
    assert select_watch_mode(classify_drive("ext4", str(tmp_path)), found) == "polling"
    assert select_watch_mode(classify_drive("ext4", str(tmp_path)), GOOD) == "native"
