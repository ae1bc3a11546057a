"""The file system type of a path is that of the innermost mount that contains it."""

from __future__ import annotations

from types import SimpleNamespace

import psutil
import pytest

from peer.platform.drives import get_filesystem_type, is_network_filesystem

MOUNTS = [("/", "ext4"), ("/team drive", "autofs"), ("/team drive", "nfs4")]


@pytest.mark.parametrize(
    ("path", "expected_type", "is_network"),
    [
        ("/team drive", "nfs4", True),
        ("/team drive/net", "nfs4", True),
        ("/team drives", "ext4", False),
    ],
)
def test_file_system_type_of_a_path_comes_from_its_innermost_mount(
    monkeypatch: pytest.MonkeyPatch, path: str, expected_type: str, is_network: bool
) -> None:
    partitions = [SimpleNamespace(mountpoint=point, fstype=kind) for point, kind in MOUNTS]
    monkeypatch.setattr(psutil, "disk_partitions", lambda all: partitions)
    assert get_filesystem_type(path) == expected_type
    assert is_network_filesystem(expected_type) is is_network
