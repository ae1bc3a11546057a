"""Open, flush and protect local files.

Every durable write goes through `sync_file` and `sync_folder`. The operations that the shared
folder needs too are defined in `soma_registry.platform` and exported here.
"""

from __future__ import annotations

import errno
import os
import re
import sys
import time

from soma_registry.platform import (
    O_BINARY,
    O_DIRECTORY,
    O_NOFOLLOW,
    O_NONBLOCK,
    REPLACE_RETRY_DELAYS_S,
    SAFE_OPEN_FLAGS,
    is_folder,
    is_sharing_violation,
    open_directory,
    set_file_mode,
    start_writeback,
    sync_file,
)

__all__ = [
    "O_BINARY",
    "O_DIRECTORY",
    "O_NOFOLLOW",
    "O_NONBLOCK",
    "SAFE_OPEN_FLAGS",
    "is_folder",
    "set_file_mode",
    "set_file_time",
    "start_writeback",
    "sync_file",
]

HAS_PERMISSION_BITS = sys.platform != "win32"
CAN_RENAME_OPEN_FILES = sys.platform != "win32"
CONFLICT_PROBLEM = "is a sync tool's conflict copy"
CONFLICT_REMEDY = "merge it into the original, and delete it"
# Dropbox translates these words.
_CONFLICT_WORDS = (
    "conflicted copy|in konflikt stehende kopie|copie en conflit|copia en conflicto"
    "|copia in conflitto|cópia em conflito|競合コピー|case clash from|sfconflict|edit conflict"
)
_CONFLICT_PATTERNS = (
    r"\.sync-conflict-\d{8}-\d{6}",  # Syncthing.
    # Dropbox, Nextcloud, Obsidian, Proton Drive and Seafile add a date.
    rf"\((?=[^()]*(?:{_CONFLICT_WORDS}))[^()]*\d{{4}}-?\d\d-?\d\d",
    r"\((?:conflicted copy|(?:case|selective sync|unicode encoding) conflict)(?: \d+)?\)",
    r"_conflict-\d{8}-\d{6}",  # ownCloud.
    r"_\w{3}-\d\d-\d{6}-\d{4}_\w*conflict",  # Synology Drive.
    r"\.conflict\d+$",  # rclone bisync.
)


def set_file_time(descriptor: int, path: str, time_s: float) -> None:
    """Set an open file's times. Its path, which may be too long, is used only on Windows."""
    os.utime(descriptor if os.utime in os.supports_fd else path, (time_s, time_s))


def sync_folder(path: str) -> None:
    """Flush a directory's entries to disk, except on Windows, which cannot open a directory."""
    descriptor = open_directory(path or os.curdir)
    if descriptor is None:
        return
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def replace_file(source: str | os.PathLike[str], target: str | os.PathLike[str]) -> None:
    """Rename a file over another, retrying for a second while Windows reports either as open."""
    for delay_s in REPLACE_RETRY_DELAYS_S:
        try:
            return os.replace(source, target)
        except OSError as error:
            if not is_sharing_violation(error):
                raise
        time.sleep(delay_s)
    return os.replace(source, target)


def predict_write_errno(path: str) -> int | None:
    """Return EROFS or ENOSPC if the disk of a path is known to be read-only or full, else None."""
    if sys.platform != "win32":
        try:
            disk = os.statvfs(path)
        except OSError:
            return None
        if disk.f_flag & os.ST_RDONLY:
            return errno.EROFS
        if disk.f_bavail == 0 or (disk.f_files > 0 and disk.f_favail == 0):
            return errno.ENOSPC
    return None


def is_conflict_copy(name: str) -> bool:
    """Return whether a file or a folder is a sync tool's copy of the losing version of a change.

    Only a name that a person would not choose counts, so `notes (2).md` is an ordinary file.
    """
    name = name.lower()
    # A watch asks about thousands of names, and this test is much faster.
    has_word = "nfli" in name or "clash" in name or "競合" in name
    return has_word and bool(re.search("|".join(_CONFLICT_PATTERNS), name))
