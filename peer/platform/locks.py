"""Exclusive file locks, which the kernel releases when the last descriptor is closed."""

from __future__ import annotations

import sys

if sys.platform == "win32":
    import msvcrt

    def try_lock(descriptor: int) -> bool:
        """Try to lock an open file exclusively without blocking, and return whether it worked."""
        try:
            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
        except OSError:
            return False
        return True

    def is_locked(descriptor: int) -> bool:
        """Return whether another descriptor holds a file's lock. Close this one afterwards."""
        return not try_lock(descriptor)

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
            # A shared lock keeps two concurrent checks from mistaking each other for the holder.
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        return False
