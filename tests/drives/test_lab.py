"""Delivery on the kernel's CIFS, NFS and FAT drivers, with two mounts each, in a virtual machine.

These tests take minutes and run only in `make drives`.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.drives.machine import TIMEOUT_MINUTES, run_in_vm
from tests.drives.mounts import Mounts, require_program, run_command

pytestmark = [pytest.mark.slow, pytest.mark.timeout(60 * TIMEOUT_MINUTES + 60)]
Report = Callable[[str], None]


def create_disk(mounts: Mounts, *mkfs_argv: object) -> Path:
    """Create a disk image and format it with the given command."""
    image = mounts.base / "disk"
    with image.open("wb") as file:
        file.truncate(64 << 20)
    run_command(*mkfs_argv, image)
    return image


def test_messages_are_delivered_over_cifs(mounts: Mounts, report: Report) -> None:
    """A CIFS client may serve the old content of a replaced file for 30 s."""
    require_program("smbd", "samba")
    require_program("smbpasswd", "samba-common-bin")
    require_program("mount.cifs", "cifs-utils")
    report(run_in_vm(mounts.base, "cifs", CACHE_DELAY=12))


@pytest.mark.parametrize("version", ["4.2", "3"])
def test_messages_are_delivered_over_nfs(mounts: Mounts, report: Report, version: str) -> None:
    """An NFS client caches failed lookups for 30 s, and file handles can become stale."""
    require_program("exportfs", "nfs-kernel-server")
    require_program("mount.nfs", "nfs-common")
    require_program("rpcbind", "rpcbind")
    image = create_disk(mounts, require_program("mkfs.ext4", "e2fsprogs"), "-q")
    report(run_in_vm(mounts.base, "nfs", disk=image, VERSION=version, CACHE_DELAY=20))


def test_messages_are_delivered_on_vfat(mounts: Mounts, report: Report) -> None:
    """FAT has no links or file modes, and its timestamps have a resolution of 2 s."""
    image = create_disk(mounts, require_program("mkfs.vfat", "dosfstools"))
    report(run_in_vm(mounts.base, "vfat", disk=image, CACHE_DELAY=0))


def test_mail_receipts_and_knowledge_cross_clusters_on_cifs_nats_and_nfs(
    mounts: Mounts, report: Report
) -> None:

    require_program("smbd", "samba")
    require_program("mount.cifs", "cifs-utils")
    require_program("exportfs", "nfs-kernel-server")
    image = create_disk(mounts, require_program("mkfs.ext4", "e2fsprogs"), "-q")
    report(run_in_vm(mounts.base, "three", disk=image, MODULE="tests.drives.three_clusters"))
