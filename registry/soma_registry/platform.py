"""File operations that differ between operating systems.

No other module of this package depends on the operating system. `peer.platform.files` builds
on this one, so the home and the shared folder are flushed in the same way.
"""

from __future__ import annotations

import errno
import os
import stat
import sys
from contextlib import suppress

# A flag of `os.open` is 0 on a system that lacks it.
O_BINARY: int = getattr(os, "O_BINARY", 0)
O_DIRECTORY: int = getattr(os, "O_DIRECTORY", 0)
O_NOFOLLOW: int = getattr(os, "O_NOFOLLOW", 0)
O_NONBLOCK: int = getattr(os, "O_NONBLOCK", 0)
O_PATH: int = getattr(os, "O_PATH", 0)
# For untrusted paths: do not follow a link, wait for a FIFO's writer or acquire a terminal.
SAFE_OPEN_FLAGS: int = O_NOFOLLOW | O_NONBLOCK | getattr(os, "O_NOCTTY", 0) | O_BINARY
# Windows flushes only files that are open for writing.
SYNC_ACCESS_MODE = os.O_RDWR if sys.platform == "win32" else os.O_RDONLY

SUPPORTS_DIR_FD = os.open in os.supports_dir_fd and os.scandir in os.supports_fd and O_NOFOLLOW != 0
SUPPORTS_EFFECTIVE_IDS = os.access in os.supports_effective_ids

DISK_FULL_ERRNOS = {errno.ENOSPC, getattr(errno, "EDQUOT", errno.ENOSPC)}
UNSUPPORTED_ERRNOS = {errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS}

# The waits between attempts to replace a file that a reader or a virus scanner has open.
REPLACE_RETRY_DELAYS_S = (0.001, 0.004, 0.016, 0.064, 0.2, 0.3, 0.4)

_LOST_WRITE_ERRNOS = {errno.EIO, *DISK_FULL_ERRNOS}
_ACCESS_DENIED_WINERROR = 5
_IN_USE_WINERRORS = (32, 33)  # sharing violation, lock violation
_JUNCTION_TAG = 0xA0000003  # IO_REPARSE_TAG_MOUNT_POINT: a link that lstat reports as a folder.
_MIN_WRITEBACK_BYTES = 1024 * 1024
_WINDOWS_OPEN_FILES = 8_192  # The limit of the C runtime.


def sync_file(descriptor: int) -> None:
    """Flush an open file or directory, so that it survives a power loss.

    On macOS, `fsync` leaves the data in the disk's cache, and only `F_FULLFSYNC` empties that. File
    systems without it refuse with various errors, and get a plain `fsync`. An error that reports
    lost data is raised instead, because a second flush could succeed without the data.
    """
    if sys.platform == "darwin":
        import fcntl

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno in _LOST_WRITE_ERRNOS:
                raise
        else:
            return
    os.fsync(descriptor)


def start_writeback(descriptor: int, size: int) -> None:
    """Hint to the kernel to start flushing the last `size` bytes written, if that is a lot."""
    if sys.platform == "linux" and size >= _MIN_WRITEBACK_BYTES:
        with suppress(OSError):
            end = os.lseek(descriptor, 0, os.SEEK_CUR)
            os.posix_fadvise(descriptor, end - size, size, os.POSIX_FADV_DONTNEED)


def get_open_file_limit() -> int:
    """Return how many files this process may have open. The default on macOS is only 256."""
    if sys.platform == "win32":
        return _WINDOWS_OPEN_FILES
    else:
        return os.sysconf("SC_OPEN_MAX")


def open_directory(path: str) -> int | None:
    """Open a directory for listing, syncing and chmod, or return None where that is impossible."""
    if not hasattr(os, "O_DIRECTORY"):
        return None
    return os.open(path, os.O_RDONLY | O_DIRECTORY)


def set_file_mode(descriptor: int, mode: int) -> None:
    """Set the permission bits of an open file, on a system that has them."""
    if hasattr(os, "fchmod"):
        os.fchmod(descriptor, mode)


def is_folder(status: os.stat_result) -> bool:
    """Return whether an lstat result is a real directory, and not a link or junction."""
    return stat.S_ISDIR(status.st_mode) and getattr(status, "st_reparse_tag", 0) != _JUNCTION_TAG


def is_in_use(error: OSError) -> bool:
    """Return whether a Windows error states that another process has the file open or locked."""
    return getattr(error, "winerror", None) in _IN_USE_WINERRORS


def is_sharing_violation(error: OSError) -> bool:
    """Return whether a Windows error means that another process may have the file open.

    Replacing an open file gives the same error as a lack of permission, and so does `os.open`,
    which reports no Windows error code.
    """
    if sys.platform == "win32" and error.errno == errno.EACCES:
        return True
    return is_in_use(error) or getattr(error, "winerror", None) == _ACCESS_DENIED_WINERROR
