"""Detect the file system type of a path, and check that a home is in a safe location.

A home must be on a local disk, where SQLite's locking works.
"""

from __future__ import annotations

import os

from peer.storage.paths import is_nats_url
from soma_protocol.errors import UsageError

_MOUNTS = "/proc/self/mounts"
_NETWORK_TYPES = (
    "nats",
    "nfs",
    "cifs",
    "smb",
    "9p",
    "afs",
    "ceph",
    "gluster",
    "fuse.sshfs",
    "fuse.rclone",
)


def get_network_drive_type(path: str) -> str | None:
    """Return the network file system that holds a path, or None if it is local or unknown."""
    kind = get_filesystem_type(path)
    return kind if kind.startswith(_NETWORK_TYPES) else None


def get_filesystem_type(path: str) -> str:
    """Return the file system type of a path, such as "ext4" or "nats", or "" if it is unknown."""
    if is_nats_url(path):
        return "nats"
    try:
        with open(_MOUNTS, encoding="utf-8", errors="surrogateescape") as file:
            mounts = [line.split(" ") for line in file]
    except OSError:
        return ""
    real_path = os.path.realpath(path)
    best_mount = ""
    kind = ""
    for fields in mounts:
        mount_point = fields[1].replace("\\040", " ")
        if _has_path_prefix(real_path, mount_point) and len(mount_point) >= len(best_mount):
            best_mount = mount_point
            kind = fields[2]
    return kind


def check_home_location(home: str, share: str) -> str | None:
    """Return a warning if the home directory is on a network drive, and None otherwise.

    Raises:
        UsageError: The home is inside the shared folder.
    """
    if is_inside(home, share):
        raise UsageError(
            f"the home {home} is inside the shared folder, where everyone could read its keys; "
            "choose a local directory with --home or PEER_HOME"
        )
    kind = get_network_drive_type(home)
    if kind is None:
        return None
    return (
        f"the home {home} is on a network drive ({kind}), which can corrupt its database; move it "
        "to a local disk"
    )


def is_inside(path: str, folder: str) -> bool:
    """Return whether a path is the given folder or below it, after resolving symlinks."""
    return _has_path_prefix(os.path.realpath(path), os.path.realpath(folder))


def _has_path_prefix(path: str, folder: str) -> bool:
    return path == folder or path.startswith(folder.rstrip(os.sep) + os.sep)
