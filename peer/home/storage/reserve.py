"""Set disk space aside, so that a peer whose disk fills up can still say so and send its results.

The reserve consists of many files, because a disk can also run out of inodes.
"""

from __future__ import annotations

import os
from contextlib import suppress

from peer.home.storage.paths import open_private
from peer.platform import disks

RESERVE_DIR = "reserve"  # In the identity's directory.
_FILE_BYTES = 128 << 10


def fill_reserve(folder: str, size_bytes: int) -> None:
    """Extend the reserve in a peer's directory to a size. If that fails, release it."""
    directory = os.path.join(folder, RESERVE_DIR)
    count = size_bytes // _FILE_BYTES
    if count < 1 or os.path.exists(os.path.join(directory, str(count - 1))):
        return
    import hashlib

    content = hashlib.shake_128().digest(_FILE_BYTES)  # A file system could compress zeros.
    try:
        os.makedirs(directory, 0o700, exist_ok=True)
        for number in range(count):
            with open(os.path.join(directory, str(number)), "wb", opener=open_private) as file:
                file.write(content)
    except OSError:
        release_reserve(folder)


def release_reserve(folder: str) -> None:
    """Delete the reserve in a peer's directory, if it has one."""
    directory = os.path.join(folder, RESERVE_DIR)
    with suppress(OSError):
        for name in filter(str.isdecimal, os.listdir(directory)):
            with suppress(FileNotFoundError):  # Another process is doing the same.
                os.unlink(os.path.join(directory, name))


def make_room(folder: str) -> bool:
    """Release the reserve if the disk is full, and return whether small writes can succeed."""
    if not disks.read_disk_space(folder).is_exhausted:
        return True
    release_reserve(folder)
    return not disks.read_disk_space(folder).is_exhausted
