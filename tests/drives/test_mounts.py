"""Tests for the cleanup of the `Mounts` helper."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.drives.mounts import Mounts, is_mount, require_root
from tests.support.processes import ChildProcess

pytestmark = pytest.mark.integration


def test_closing_mount_fixture_unmounts_busy_mounts_and_stops_processes(tmp_path: Path) -> None:
    require_root()
    mounts = Mounts(tmp_path)
    process = mounts.start("sleep", "100")
    mount_points = [
        mounts.make_folder(name) for name in ("a disk", "the same disk", "the same folder")
    ]
    mounts.mount(mount_points[0], "-t", "tmpfs", "drive")
    mounts.bind(mount_points[0], mount_points[1])
    mounts.bind(tmp_path, mount_points[2])
    assert [is_mount(path) for path in mount_points] == [True, True, True]
    with ChildProcess(["sleep", "100"], cwd=mount_points[0]):
        mounts.close()
        assert [is_mount(path) for path in mount_points] == [False, False, False]
        assert process.poll() is not None
