"""Detect the file system type of a path, to tell network drives from local disks."""

from __future__ import annotations

import os

# Prefixes of the type names that the operating system reports.
_NETWORK_TYPES = ("nfs", "cifs", "smb", "9p", "afs", "ceph", "gluster", "fuse.sshfs", "fuse.rclone")


def get_filesystem_type(path: str) -> str:
    """Return the type of the file system that holds a path, such as "ext4", or "" if unknown."""
    import psutil

    try:
        partitions = psutil.disk_partitions(all=True)
    except OSError:
        return ""
    real_path = os.path.realpath(path)
    longest_mount_point = ""
    filesystem_type = ""
    for partition in partitions:
        mount_point = partition.mountpoint
        # Of two mounts at the same path, the later one hides the earlier.
        if _has_prefix(real_path, mount_point) and len(mount_point) >= len(longest_mount_point):
            longest_mount_point = mount_point
            filesystem_type = partition.fstype
    return filesystem_type


def is_network_filesystem(filesystem_type: str) -> bool:
    """Return whether a file system type, such as "nfs4", belongs to a network drive."""
    return filesystem_type.startswith(_NETWORK_TYPES)


def is_inside(path: str, folder: str) -> bool:
    """Return whether a path is the given folder or below it, after resolving symlinks."""
    return _has_prefix(os.path.realpath(path), os.path.realpath(folder))


def _has_prefix(path: str, folder: str) -> bool:
    return path == folder or path.startswith(folder.rstrip(os.sep) + os.sep)
