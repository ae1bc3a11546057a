"""Copy an SQLite database that an agent can write, in a consistent state, without opening it.

SQLite's backup API opens files by name, so an agent could lead it to another database or to a FIFO.
This module reads through descriptors instead, and takes the locks that a reader takes
(https://sqlite.org/walformat.html). Writers then either wait or only append to the log. SQLite
recovers the copies as it would after a crash.

The calling process must not have the database open, because closing a file drops all of its locks.
"""

from __future__ import annotations

import errno
import os
import tempfile
import time
from contextlib import ExitStack
from typing import IO

from peer.platform.locks import try_lock_range, unlock_range
from peer.platform.untrusted_trees import OpenDirectory

COMPANION_SUFFIXES = ("-journal", "-wal", "-shm")
MAGIC = b"SQLite format 3\0"
_SHARED_RANGE = (0x4000_0002, 510)  # In the database. A commit without a log needs it alone.
_FIRST_READER_RANGE = (123, 1)  # In the log's index. A checkpoint needs it alone.
_LOG_HEADER_BYTES = 32  # It changes when the log starts again.
_LOCK_ATTEMPTS = 200
_LOCK_RETRY_S = 0.002
_CHUNK_BYTES = 1 << 20
_MAX_LOG_BYTES = 16 << 30


def is_database(file: IO[bytes]) -> bool:
    """Return whether a file begins as an SQLite database does."""
    return _read_start(file, len(MAGIC)) == MAGIC


def try_copying_database(
    directory: OpenDirectory, name: str, database: IO[bytes], scratch: str, stack: ExitStack
) -> dict[str, IO[bytes]]:
    """Copy a database with its journal or log to temporary files.

    Args:
        directory: The database's directory.
        name: Its name there.
        database: Its open file.
        scratch: The private directory for the copies.
        stack: Closes and thereby deletes them.

    Returns:
        The copies by the suffix of their names, or none if a writer has interfered.

    Raises:
        OSError: A file cannot be read or written.
    """
    with ExitStack() as locks:
        is_locked = _lock(database, _SHARED_RANGE, locks)
        index = _open_companion(directory, f"{name}-shm", locks)
        is_locked = is_locked and (index is None or _lock(index, _FIRST_READER_RANGE, locks))
        stamp = _read_stamp(database)
        copies = {"": _copy(database, scratch, stack)}
        for suffix in ("-journal", "-wal"):
            if companion := _open_companion(directory, name + suffix, locks):
                header = _read_start(companion, _LOG_HEADER_BYTES)
                copies[suffix] = _copy(companion, scratch, stack)
                may_restart = suffix == "-wal" or not is_locked
                if may_restart and header != _read_start(companion, _LOG_HEADER_BYTES):
                    return {}
        # A first connection creates the index, and some programs never release their lock.
        is_joined = index is None and directory.find_status(f"{name}-shm") is not None
        return {} if is_joined or stamp != _read_stamp(database) else copies


def _lock(file: IO[bytes], span: tuple[int, int], stack: ExitStack) -> bool:
    for _ in range(_LOCK_ATTEMPTS):
        if try_lock_range(file.fileno(), *span):
            stack.callback(unlock_range, file.fileno(), *span)
            return True
        time.sleep(_LOCK_RETRY_S)
    return False


def _open_companion(directory: OpenDirectory, name: str, stack: ExitStack) -> IO[bytes] | None:
    try:
        file = stack.enter_context(directory.open_file(name))
    except FileNotFoundError:
        return None
    status = os.fstat(file.fileno())
    if status.st_size > _MAX_LOG_BYTES:
        raise OSError(errno.EINVAL, "the database's log is too large", name)
    return file


def _read_start(file: IO[bytes], size_bytes: int) -> bytes:
    file.seek(0)
    return file.read(size_bytes)


def _read_stamp(file: IO[bytes]) -> tuple[int, int]:
    status = os.fstat(file.fileno())
    return status.st_size, status.st_mtime_ns


def _copy(file: IO[bytes], scratch: str, stack: ExitStack) -> IO[bytes]:
    """Copy a file up to its present size, since a log may grow faster than it is read."""
    copy = stack.enter_context(tempfile.TemporaryFile(dir=scratch))  # noqa: SIM115
    size_bytes = file.seek(0, os.SEEK_END)
    file.seek(0)
    for start in range(0, size_bytes, _CHUNK_BYTES):
        copy.write(file.read(min(size_bytes - start, _CHUNK_BYTES)))
    copy.flush()
    return copy
