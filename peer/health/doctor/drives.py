"""What kind of drive a shared folder lies on: what is slower or weaker there, how to watch it.

From the type of the file system and a probe. Nothing depends on being right: peers distrust every
drive alike; this tells a person what to expect, and `peer run` how often to look.
"""

from __future__ import annotations

import os
from typing import Literal

from soma_protocol.records import record
from soma_registry.probe import DriveCapabilities

WatchMode = Literal["native", "polling"]
MIN_NETWORK_POLL_S = 2  # on CIFS and NFS a file that is read again sooner may be seen old
_SLOW_MS = 100
_COARSE_NS = 1_000_000_000


@record
class DriveKind:
    """What drives of one kind are called, and what to expect of them."""

    label: str
    caveat: str
    watch_mode: WatchMode = "polling"


_LOCAL = DriveKind("a local disk", "", "native")
_KINDS = {
    "cifs": DriveKind("an SMB share", "a replaced file may be seen old for half a minute"),
    "smb": DriveKind("an SMB share", "a replaced file may be seen old for half a minute"),
    "nfs": DriveKind(
        "an NFS mount", "replaced files, and names looked for too soon, may be seen late"
    ),
    "fuse.sshfs": DriveKind("an SSH mount", "new names may be seen 20 s late"),
    "fuse.rclone": DriveKind("a cloud drive", "it says that data is safe before it is"),
    "vfat": DriveKind(
        "a FAT drive", "what was written last may be gone after a power cut", "native"
    ),
    "msdos": DriveKind(
        "a FAT drive", "what was written last may be gone after a power cut", "native"
    ),
    "exfat": DriveKind(
        "an exFAT drive", "a file may be missing for a moment while replaced", "native"
    ),
    "fuseblk": DriveKind(
        "an NTFS drive", "a file may be missing for a moment while replaced", "native"
    ),
    "nats": DriveKind("a stream of NATS servers", "", "native"),
    "9p": DriveKind("a folder of the host", "changes made by the host may be seen late"),
    "fuse": DriveKind("a FUSE mount", "it may show changes late"),
}
_SYNCTHING = DriveKind(
    "a Syncthing folder",
    "files arrive late, in any order, and deleted ones may come back",
    "native",
)


def classify_drive(filesystem: str, root: str) -> DriveKind:
    """What a drive looks like, by the type of its file system and what lies at its root."""
    if os.path.isdir(os.path.join(root, ".stfolder")):
        return _SYNCTHING
    fitting = [prefix for prefix in _KINDS if filesystem.startswith(prefix)]
    return _KINDS[max(fitting, key=len)] if fitting else _LOCAL


def select_watch_mode(kind: DriveKind, probe: DriveCapabilities) -> WatchMode:
    """How to notice changes: only looking is sure where the system tells of none."""
    return kind.watch_mode if probe.supports_change_events else "polling"


def list_drive_weaknesses(probe: DriveCapabilities) -> list[str]:
    """What a probe found that a drive does worse than a local disk."""
    found = []
    if not probe.supports_replace:
        found.append("a file cannot be replaced in one step")
    if not probe.supports_exclusive_create:
        found.append("two machines can create one file at once")
    if not (probe.syncs_files and probe.syncs_folders):
        found.append("it does not say when data is safe")
    if probe.case_insensitive:
        found.append("names that differ in case only are one")
    if probe.mtime_resolution_ns >= _COARSE_NS:
        found.append(f"files are dated to {probe.mtime_resolution_ns // _COARSE_NS} s")
    if max(probe.write_ms, probe.list_ms) >= _SLOW_MS:
        found.append(f"a file takes {probe.write_ms} ms to place, a listing {probe.list_ms} ms")
    return found
