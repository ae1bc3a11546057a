"""What a shared folder lies on: a drive of some kind, or NATS servers.

A home must be on a local disk, where SQLite can lock.
"""

from __future__ import annotations

import os

from peer.storage.paths import is_nats_url
from soma_protocol.errors import UsageError

_MOUNTS = "/proc/self/mounts"
_NETWORK_TYPES = (
    *("nats", "nfs", "cifs", "smb", "9p", "afs", "ceph", "gluster", "fuse.sshfs", "fuse.rclone"),
)


def get_network_drive_type(path: str) -> str | None:
    """The kind of network drive that holds a path, or None (local, or this system cannot tell)."""
    kind = get_filesystem_type(path)
    return kind if kind.startswith(_NETWORK_TYPES) else None


def get_filesystem_type(path: str) -> str:
    """The type of the file system that holds a path ("ext4", "cifs" …); "" where nobody tells."""
    if is_nats_url(path):
        return "nats"
    try:
        with open(_MOUNTS, encoding="utf-8", errors="surrogateescape") as file:
            mounts = [line.split(" ") for line in file]
    except OSError:
        return ""
    place = os.path.realpath(path)
    best = ""
    kind = ""
    for fields in mounts:
        point = fields[1].replace("\\040", " ")
        if _has_path_prefix(place, point) and len(point) >= len(best):
            best = point
            kind = fields[2]
    return kind


def check_home_location(home: str, share: str) -> str | None:
    """A warning where the home lies on a network drive; UsageError inside the shared folder."""
    if is_inside(home, share):
        raise UsageError(
            f"the home {home} lies in the shared folder, where everybody could read its keys;"
            " choose a local directory with --home or PEER_HOME"
        )
    kind = get_network_drive_type(home)
    if kind is None:
        return None
    return f"the home {home} lies on a network drive ({kind}), where a database can break; move it"


def is_inside(path: str, folder: str) -> bool:
    """Whether a path is a folder or stands below it, also through links."""
    return _has_path_prefix(os.path.realpath(path), os.path.realpath(folder))


def _has_path_prefix(path: str, folder: str) -> bool:
    return path == folder or path.startswith(folder.rstrip(os.sep) + os.sep)
