"""Copy a file, sharing its blocks where the file system can (APFS, Btrfs, XFS and ZFS)."""

from __future__ import annotations

import ctypes
import os
import shutil
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress

from peer.kernel.platform.files import SAFE_OPEN_FLAGS

if sys.platform == "linux":
    import fcntl

CHUNK_BYTES = 1 << 20
CREATE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL
_FICLONE = 0x40049409  # See ioctl_ficlone(2). Python names it only from 3.12 on.
_ZEROS = bytes(CHUNK_BYTES)


def clone_file(source: int, name: str, directory: int) -> int:
    """Create a copy of a file, and return its descriptor, which is open for writing.

    Args:
        source: The descriptor of a trusted file that its owner can write, positioned at its start.
        name: The name of the copy, which must not exist.
        directory: The descriptor of the copy's directory.
    """
    if _clone_by_name(source, name, directory):
        return os.open(name, os.O_WRONLY | SAFE_OPEN_FLAGS, dir_fd=directory)
    target = os.open(name, CREATE_FLAGS, 0o600, dir_fd=directory)
    try:
        if not _clone_blocks(source, target):
            write_chunks(target, read_chunks(source, os.fstat(source).st_size))
    except BaseException:  # The descriptor must not leak, even on an interrupt.
        os.close(target)
        raise
    return target


def copy_file(source: str, target: str) -> None:
    """Create or replace a file with a copy of a trusted, writable one, on any system."""
    if os.name != "posix":
        shutil.copyfile(source, target)
        return
    with open(source, "rb") as file, ExitStack() as stack:
        directory = os.open(os.path.dirname(target), os.O_RDONLY)
        stack.callback(os.close, directory)
        with suppress(FileNotFoundError):
            os.unlink(target)
        os.close(clone_file(file.fileno(), os.path.basename(target), directory))


def read_chunks(descriptor: int, max_bytes: int) -> Iterator[bytes]:
    """Yield the content of a file from its current position."""
    while max_bytes > 0 and (chunk := os.read(descriptor, min(max_bytes, CHUNK_BYTES))):
        max_bytes -= len(chunk)
        yield chunk


def write_chunks(descriptor: int, chunks: Iterable[bytes]) -> None:
    """Fill a new file. A whole chunk of zeros becomes a hole, so that sparse files stay small."""
    for chunk in chunks:
        if chunk == _ZEROS:
            os.ftruncate(descriptor, os.lseek(descriptor, len(chunk), os.SEEK_CUR))
            continue
        remaining = memoryview(chunk)
        while remaining:
            remaining = remaining[os.write(descriptor, remaining) :]


def _clone_by_name(source: int, name: str, directory: int) -> bool:
    if sys.platform == "darwin":
        return not ctypes.CDLL(None).fclonefileat(source, directory, os.fsencode(name), 0)
    else:
        return False


def _clone_blocks(source: int, target: int) -> bool:
    if sys.platform == "linux":
        try:
            fcntl.ioctl(target, _FICLONE, source)
        except OSError:
            return False
        return True
    else:
        return False
