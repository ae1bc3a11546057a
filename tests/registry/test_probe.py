"""Probing a drive's capabilities, and describing its weaknesses."""

from __future__ import annotations

import errno
import os
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from watchdog.observers import Observer

from peer.service.doctor.drives import classify_drive, list_drive_weaknesses, select_watch_mode
from soma_protocol.errors import ShareDeniedError, ShareError
from soma_registry import probe as probing
from soma_registry.probe import PROBE_FOLDER, DriveCapabilities, probe_drive

GOOD = DriveCapabilities(
    supports_replace=True,
    supports_exclusive_create=True,
    syncs_files=True,
    syncs_folders=True,
    write_ms=0,
    list_ms=0,
    supports_change_events=True,
)


def run_probe(folder: Path) -> DriveCapabilities:
    return probe_drive(str(folder), count().__next__)


def test_drive_check_finds_no_weaknesses_on_a_local_disk(tmp_path: Path) -> None:
    capabilities = run_probe(tmp_path)
    assert capabilities.supports_change_events
    assert list_drive_weaknesses(capabilities) == []
    assert list(tmp_path.iterdir()) == []


def test_drive_check_removes_files_left_by_an_earlier_crashed_check(tmp_path: Path) -> None:
    (tmp_path / PROBE_FOLDER).mkdir()
    (tmp_path / PROBE_FOLDER / "file-0").write_bytes(b"old")
    assert list_drive_weaknesses(run_probe(tmp_path)) == []
    assert list(tmp_path.iterdir()) == []


@pytest.mark.posix
def test_drive_check_does_not_delete_through_a_planted_link(tmp_path: Path) -> None:
    private = tmp_path / "private"
    private.mkdir()
    (private / "key").touch()
    (tmp_path / PROBE_FOLDER).symlink_to(private)
    try:
        run_probe(tmp_path)
    finally:
        assert os.listdir(private) == ["key"]
    assert os.listdir(tmp_path) == ["private"]


def test_drive_check_on_read_only_drive_raises_access_denied_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(os, "mkdir", refuse)
    with pytest.raises(ShareDeniedError):
        run_probe(tmp_path)


def make_failing_call(code: int) -> Any:
    def call(*_: object, **__: object) -> None:
        raise OSError(code, os.strerror(code))

    return call


def test_drive_check_reports_missing_fsync_support(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "fsync", make_failing_call(errno.EINVAL))
    (weakness,) = list_drive_weaknesses(run_probe(tmp_path))
    assert "durable" in weakness


def test_drive_check_reports_missing_support_for_exclusive_file_creation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(probing, "_CREATE_FLAGS", os.O_WRONLY | os.O_CREAT)
    (weakness,) = list_drive_weaknesses(run_probe(tmp_path))
    assert "exclusive" in weakness


def test_drive_check_reports_slow_drive_with_timings(tmp_path: Path) -> None:
    capabilities = probe_drive(str(tmp_path), count(0, 150).__next__)
    (weakness,) = list_drive_weaknesses(capabilities)
    assert weakness.count("150 ms") == 2


@pytest.mark.parametrize(
    ("type_", "label", "watch_mode"),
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
        ("smbfs", "an SMB share", "polling"),
        ("afpfs", "a network drive", "polling"),
        ("webdav", "a network drive", "polling"),
        ("macfuse", "a network drive", "polling"),
        ("ceph", "a network drive", "polling"),
        ("remote", "a network drive", "polling"),
        ("cloud", "a cloud folder", "polling"),
        ("apfs", "a local disk", "native"),
        ("fat32", "a FAT drive", "native"),
        ("fuseblk", "an NTFS drive", "native"),
        ("vfat", "a FAT drive", "native"),
        ("exfat", "an exFAT drive", "native"),
    ],
)
def test_drive_is_classified_by_file_system_type(
    tmp_path: Path, type_: str, label: str, watch_mode: str
) -> None:
    kind = classify_drive(type_, str(tmp_path))
    assert (kind.label, kind.watch_mode) == (label, watch_mode)


def test_syncthing_folder_is_detected_by_its_stfolder_directory(tmp_path: Path) -> None:
    (tmp_path / ".stfolder").mkdir()
    assert "Syncthing" in classify_drive("ext4", str(tmp_path)).label


def test_drive_check_raises_and_leaves_no_files_when_fsync_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "fsync", make_failing_call(errno.EIO))
    with pytest.raises(ShareError):
        run_probe(tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_drive_check_reports_missing_support_for_atomic_file_replacement(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_replace = os.replace

    def replace(source: str, target: str) -> None:
        if source.endswith("other"):
            raise FileExistsError(errno.EEXIST, "File exists")
        real_replace(source, target)

    monkeypatch.setattr(os, "replace", replace)
    (weakness,) = list_drive_weaknesses(run_probe(tmp_path))
    assert "atomic" in weakness


def test_drive_check_detects_exclusive_create_support_when_conflict_raises_eperm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_open = os.open

    def opened(path: str, flags: int, mode: int = 0o777, **options: Any) -> int:
        try:
            return real_open(path, flags, mode, **options)
        except FileExistsError as error:
            raise PermissionError(errno.EPERM, "Operation not permitted") from error

    monkeypatch.setattr(os, "open", opened)
    assert run_probe(tmp_path).supports_exclusive_create


def test_drive_check_assumes_directory_fsync_works_on_non_posix_systems(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(os, "O_DIRECTORY", raising=False)
    assert run_probe(tmp_path).syncs_folders


def test_folder_is_polled_for_changes_when_inotify_watch_limit_is_reached(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:

    def refuse(self: object) -> None:
        raise OSError(errno.ENOSPC, "inotify watch limit reached")

    monkeypatch.setattr(Observer, "start", refuse)
    capabilities = run_probe(tmp_path)
    assert not capabilities.supports_change_events
    assert select_watch_mode(classify_drive("ext4", str(tmp_path)), capabilities) == "polling"
    assert select_watch_mode(classify_drive("ext4", str(tmp_path)), GOOD) == "native"
