"""Create temporary directories that are deleted even if their process is killed.

Each directory has a lock file beside it, which its process holds and deletes last. Creating a
directory also deletes the user's other ones in the same parent whose lock is free. A directory
without a lock file is never touched, whatever its name.
"""

from __future__ import annotations

import glob
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from peer.platform.deletion import delete_tree
from peer.platform.locks import is_locked, try_lock

# A new lock file is briefly unlocked, and a killed worker's agent should be stopped first.
MIN_ABANDONED_AGE_S = 600
SANDBOX_ROOT = "/tmp" if os.name == "posix" else None  # A sandbox may be unable to mount TMPDIR.
_LOCK_SUFFIX = ".peer-lock"


@contextmanager
def open_temporary_directory(prefix: str, parent: str | None = None) -> Iterator[str]:
    """Yield a new private directory, and delete it afterwards. Its content may be untrusted.

    Args:
        prefix: The start of its name.
        parent: The directory in which to create it. The default is the system's temporary one.

    Raises:
        OSError: The directory cannot be created.
    """
    descriptor, lock_path = tempfile.mkstemp(_LOCK_SUFFIX, prefix, parent)
    path = lock_path.removesuffix(_LOCK_SUFFIX)
    try:
        os.mkdir(path, 0o700)
        with suppress(OSError):  # On a disk without locks, nothing counts as abandoned.
            try_lock(descriptor)
            _delete_abandoned_directories(os.path.dirname(path), os.fstat(descriptor))
        yield path
    finally:
        os.close(descriptor)
        delete_temporary_directory(path)


def delete_temporary_directory(path: str) -> None:
    """Delete a directory and then its lock file. After a failure, a later process tries again."""
    lock_path = path + _LOCK_SUFFIX
    with suppress(OSError):
        # Another user can take the name while the directory does not exist.
        if os.path.lexists(path) and os.lstat(path).st_uid == os.lstat(lock_path).st_uid:
            delete_tree(path)
        os.unlink(lock_path)


def _delete_abandoned_directories(parent: str, new_lock: os.stat_result) -> None:
    """Delete the directories of ended processes. `new_lock` gives the current user and time."""
    for lock_path in glob.glob(os.path.join(glob.escape(parent), f"*{_LOCK_SUFFIX}")):
        with suppress(OSError):
            status = os.lstat(lock_path)
            age_s = new_lock.st_mtime - status.st_mtime
            if status.st_uid != new_lock.st_uid or age_s < MIN_ABANDONED_AGE_S:
                continue
            with open(lock_path, "rb") as file:
                is_in_use = is_locked(file.fileno())
            if not is_in_use:
                delete_temporary_directory(lock_path.removesuffix(_LOCK_SUFFIX))
