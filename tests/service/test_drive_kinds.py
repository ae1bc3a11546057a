"""A drive is classified by its file system."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.service.doctor.drives import classify_drive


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
