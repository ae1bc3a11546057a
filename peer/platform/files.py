"""Open, flush and protect local files.

Every durable write goes through `sync_file` and `sync_folder`. The operations that the shared
folder needs too are defined in `soma_registry.platform` and exported here.
"""

from __future__ import annotations

import errno
import os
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
