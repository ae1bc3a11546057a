"""Classify the drive that holds a shared folder, from its file system type.

The result tells the user what to expect and selects the watch mode of `peer run`. Correctness does
not depend on it, because peers treat every drive as unreliable.
"""

from __future__ import annotations

import os
from typing import Literal

from peer.kernel.platform.drives import CLOUD, is_network_filesystem
from soma_protocol.records import record

WatchMode = Literal["native", "polling"]
MIN_NETWORK_POLL_S = 2  # On CIFS and NFS, an earlier read may return stale data.


@record
class DriveKind:
    """A type of drive: its display name, its main limitation and how to detect changes on it."""

    label: str
    caveat: str
    watch_mode: WatchMode = "polling"


_LOCAL = DriveKind("a local disk", "", "native")
_NETWORK = DriveKind("a network drive", "changes may appear late")
_KINDS = {
    CLOUD: DriveKind("a cloud folder", "files arrive late, and must be kept available offline"),
    "fat": DriveKind("a FAT drive", "recent writes may be lost in a power failure", "native"),
    "cifs": DriveKind("an SMB share", "a replaced file may be stale for 30 s"),
    "smb": DriveKind("an SMB share", "a replaced file may be stale for 30 s"),
    "nfs": DriveKind("an NFS mount", "replaced files and cached lookups may be stale"),
    "fuse.sshfs": DriveKind("an SSH mount", "new files may appear 20 s late"),
    "fuse.rclone": DriveKind("a cloud drive", "writes are acknowledged before they are durable"),
    "vfat": DriveKind("a FAT drive", "recent writes may be lost in a power failure", "native"),
    "msdos": DriveKind("a FAT drive", "recent writes may be lost in a power failure", "native"),
    "exfat": DriveKind(
        "an exFAT drive", "a file may briefly vanish while it is replaced", "native"
    ),
    "fuseblk": DriveKind(
        "an NTFS drive", "a file may briefly vanish while it is replaced", "native"
    ),
    "nats": DriveKind("a NATS stream", "", "native"),
    "git": DriveKind("a git remote", "changes appear at the next fetch"),
    "9p": DriveKind("a folder shared by the host", "changes made by the host may appear late"),
    "fuse": DriveKind("a FUSE mount", "changes may appear late"),
}
_SYNCTHING = DriveKind(
    "a Syncthing folder",
    "files arrive late and out of order, and deleted files may reappear",
    "native",
)


def classify_drive(filesystem: str, root: str) -> DriveKind:
    """Return the kind of drive, given its file system type and the shared folder's path."""
    if os.path.isdir(os.path.join(root, ".stfolder")):
        return _SYNCTHING
    prefixes = [prefix for prefix in _KINDS if filesystem.startswith(prefix)]
    if prefixes:
        return _KINDS[max(prefixes, key=len)]
    return _NETWORK if is_network_filesystem(filesystem) else _LOCAL
