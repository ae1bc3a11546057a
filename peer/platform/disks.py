"""Measure the free space of a disk and the space that new files take, and classify disks."""

from __future__ import annotations

import os
import stat
import sys
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

if sys.platform == "win32":
    import shutil

_EXHAUSTED_BYTES = 512 << 10
_EXHAUSTED_INODES = 4
_MAX_WALK_S = 5
_LOCAL_FILE_SYSTEMS = (b"ext3", b"ext4", b"xfs", b"btrfs", b"zfs", b"f2fs", b"tmpfs", b"overlay")


class DiskSpace(NamedTuple):
    """The space that an ordinary user has on a disk. An unknown amount counts as unlimited."""

    total_bytes: int = sys.maxsize
    free_bytes: int = sys.maxsize
    free_inodes: int = sys.maxsize
    is_read_only: bool = False

    @property
    def is_exhausted(self) -> bool:
        """Whether even a small write is likely to fail."""
        is_full = self.free_bytes < _EXHAUSTED_BYTES or self.free_inodes < _EXHAUSTED_INODES
        return is_full or self.is_read_only


def read_disk_space(path: str) -> DiskSpace:
    """Return the space on the disk of a directory. This takes a few microseconds."""
    with suppress(OSError):
        if sys.platform == "win32":
            usage = shutil.disk_usage(path)
            return DiskSpace(usage.total, usage.free)
        elif (disk := os.statvfs(path)).f_blocks:
            return DiskSpace(
                disk.f_blocks * disk.f_frsize,
                disk.f_bavail * disk.f_frsize,
                disk.f_favail if disk.f_files else sys.maxsize,
                bool(disk.f_flag & os.ST_RDONLY),
            )
    return DiskSpace()


def list_devices_with_change_times() -> set[int]:
    """Return the devices on which any change of a directory's entries sets its `st_ctime` at once.

    Windows, FAT, network drives and FUSE do not promise that, so an unknown device is left out.
    """
    devices = set[int]()
    with suppress(OSError, ValueError, IndexError):
        if sys.platform == "linux":
            with open("/proc/self/mountinfo", "rb") as mounts:
                for line in mounts:
                    if line.partition(b" - ")[2].split()[0] in _LOCAL_FILE_SYSTEMS:
                        major, minor = line.split()[2].split(b":")
                        devices.add(os.makedev(int(major), int(minor)))
        elif sys.platform == "darwin":
            devices.add(os.stat("/System/Volumes/Data").st_dev)  # It is always APFS.
    return devices


def measure_new_files(paths: Iterable[str], disk: str, since_ms: int) -> tuple[int, int]:
    """Return the bytes and the number of recently changed files. The search takes at most 5 s.

    Args:
        paths: Files and directories, which may be untrusted. No file is opened.
        disk: A directory. Only the files on its disk count.
        since_ms: The Unix time from which a change counts.
    """
    deadline_s = time.monotonic() + _MAX_WALK_S
    sizes: dict[int, int] = {}
    pending = list(paths)
    with suppress(OSError):
        device = os.stat(disk).st_dev
        for path in pending:
            if time.monotonic() > deadline_s:
                break
            with suppress(OSError):
                status = os.lstat(path)
                if status.st_dev != device:
                    continue
                if 1000 * max(status.st_ctime, status.st_mtime) >= since_ms:
                    sizes[status.st_ino] = 512 * getattr(status, "st_blocks", status.st_size // 512)
                if stat.S_ISDIR(status.st_mode):
                    pending.extend(os.path.join(path, name) for name in os.listdir(path))
    return sum(sizes.values()), len(sizes)
