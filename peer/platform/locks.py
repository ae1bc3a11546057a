"""Exclusive file locks, which the kernel releases when the last descriptor is closed.

A lock never restricts reading or writing. `is_locked` takes a shared lock, so that two concurrent
checks do not mistake each other for the holder. On Windows, child processes do not inherit a lock.
"""

from __future__ import annotations

import os
import sys

if sys.platform == "win32":
    import ctypes
    import msvcrt
    import struct
    from ctypes import wintypes

    _FAIL_IMMEDIATELY = 1
    _EXCLUSIVE = 2
    _ERROR_LOCK_VIOLATION = 33
    # Other processes cannot read or write a locked range, so the locked byte is beyond any content.
    _LOCK_OFFSET = 1 << 62
    _lock_file = ctypes.WinDLL("kernel32", use_last_error=True).LockFileEx
    _lock_file.argtypes = (wintypes.HANDLE, *[wintypes.DWORD] * 4, wintypes.LPVOID)

    def _lock_byte(descriptor: int, flags: int) -> bool:
        overlapped = ctypes.create_string_buffer(struct.pack("PPQP", 0, 0, _LOCK_OFFSET, 0))
        if _lock_file(msvcrt.get_osfhandle(descriptor), flags, 0, 1, 0, overlapped):
            return True
        if (code := ctypes.get_last_error()) != _ERROR_LOCK_VIOLATION:
            raise ctypes.WinError(code)
        return False

    def try_lock(descriptor: int) -> bool:
        """Try to lock an open file exclusively without blocking, and return whether it worked."""
        return _lock_byte(descriptor, _EXCLUSIVE | _FAIL_IMMEDIATELY)

    def is_locked(descriptor: int) -> bool:
        """Return whether another descriptor holds a file's lock. Close this one afterwards."""
        return not _lock_byte(descriptor, _FAIL_IMMEDIATELY)

else:
    import fcntl

    def try_lock(descriptor: int) -> bool:
        """Try to lock an open file exclusively without blocking, and return whether it worked."""
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def is_locked(descriptor: int) -> bool:
        """Return whether another descriptor holds a file's lock. Close this one afterwards."""
        try:
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        return False


def open_directory_lock(path: str) -> int:
    """Return a descriptor through which a directory can be locked, even if its disk is full.

    Windows cannot lock a directory, and so uses an empty file in it.
    """
    if sys.platform == "win32":
        return os.open(os.path.join(path, "directory.lock"), os.O_RDONLY | os.O_CREAT)
    else:
        return os.open(path, os.O_RDONLY)


def lock_for_append(descriptor: int) -> None:
    """Make appends to a file atomic until its descriptor is closed, waiting for other writers.

    `O_APPEND` is enough on POSIX. Windows seeks and then writes, so writers overwrite each other.
    """
    if sys.platform == "win32":
        _lock_byte(descriptor, _EXCLUSIVE)


def try_lock_range(descriptor: int, start: int, length: int) -> bool:
    """Try to share the POSIX lock on some bytes, as SQLite does. Windows always returns False."""
    if sys.platform == "win32":
        return False
    else:
        try:
            fcntl.lockf(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB, length, start)
        except OSError:  # A writer holds it, or the disk has no locks.
            return False
        return True


def unlock_range(descriptor: int, start: int, length: int) -> None:
    """Release a lock of `try_lock_range`."""
    if sys.platform != "win32":
        fcntl.lockf(descriptor, fcntl.LOCK_UN, length, start)
