"""Delivery on FUSE file systems: sshfs, and exFAT and NTFS in an image file."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from signal import SIGCONT, SIGSTOP

import pytest

from tests.drives.mounts import (
    Mounts,
    make_mount_points,
    require_fuse,
    require_program,
    run_command,
)
from tests.drives.process_cluster import (
    ProcessCluster,
    run_delivery_scenario,
    run_hung_server_scenario,
)
from tests.drives.servers import mount_sshfs, start_sshd

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
Report = Callable[[str], None]
IMAGE_BYTES = 32 << 20


def create_image(mounts: Mounts) -> Path:
    """Create an empty disk image."""
    path = mounts.base / "image"
    with path.open("wb") as image:
        image.truncate(IMAGE_BYTES)
    return path


def test_messages_are_delivered_over_sshfs(mounts: Mounts, tmp_path: Path, report: Report) -> None:
    """Each mount has its own cache and sees new files late: 20 s in `make drives`, else 4 s."""
    require_fuse()
    require_program("sshfs", "sshfs")
    server = start_sshd(mounts)
    store = mounts.make_folder("store")
    cache_seconds = 20 if os.environ.get("DRIVES") == "all" else 4
    mount_points = [
        mount_sshfs(mounts, server, store, mount_point, cache_seconds)
        for mount_point in make_mount_points(mounts)
    ]
    cluster = ProcessCluster(
        tmp_path, mount_points, steward_mount=store, cache_delay_s=cache_seconds
    )
    report(run_delivery_scenario(cluster))
    if os.environ.get("DRIVES") == "all":  # This takes a minute, the timeout for a hung drive.
        report(
            run_hung_server_scenario(
                cluster,
                *(
                    partial(server.send_signal, signal_number)
                    for signal_number in (SIGSTOP, SIGCONT)
                ),
            )
        )


def test_messages_are_delivered_on_exfat(mounts: Mounts, tmp_path: Path, report: Report) -> None:
    """exFAT has no links or file modes, ignores case and has coarse timestamps."""
    require_fuse()
    fuse_program = require_program("mount.exfat-fuse", "exfat-fuse")
    mkfs = require_program("mkfs.exfat", "exfatprogs")
    image = create_image(mounts)
    run_command(mkfs, image)
    store = mounts.make_folder("store")
    mounts.mount_fuse(store, fuse_program, "-d", mounts.attach_loop_device(image), store)
    mount_points = [mounts.bind(store, mount_point) for mount_point in make_mount_points(mounts)]
    report(run_delivery_scenario(ProcessCluster(tmp_path, mount_points)))


def test_messages_are_delivered_on_ntfs(mounts: Mounts, tmp_path: Path, report: Report) -> None:
    """NTFS restricts file names, and a file may briefly disappear while it is replaced."""
    require_fuse()
    fuse_program = require_program("ntfs-3g", "ntfs-3g")
    mkfs = require_program("mkntfs", "ntfs-3g")
    image = create_image(mounts)
    run_command(mkfs, "-q", "-F", image)
    store = mounts.make_folder("store")
    mounts.mount_fuse(store, fuse_program, "-o", "no_detach,windows_names", image, store)
    mount_points = [mounts.bind(store, mount_point) for mount_point in make_mount_points(mounts)]
    report(run_delivery_scenario(ProcessCluster(tmp_path, mount_points)))
