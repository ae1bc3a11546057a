"""File locks that allow one tick per peer, and one signing command per steward, at a time.

The lock files are in the peer's directory on a local disk, and the kernel releases a lock however
its process ends. `send` needs no lock because the database serializes it.

A command that takes the tick lock only briefly, to poll for mail, also takes a poll lock. A tick
that sees the poll lock waits, because otherwise it would be skipped.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from peer.home.clock import sleep_ms
from peer.home.storage.paths import make_read_error, make_write_error, open_private
from peer.platform.locks import is_locked, open_directory_lock, try_lock
from soma_protocol.errors import SomaError

TICK_LOCK = "lock"
TIDY_LOCK = "tidy.lock"  # Held with the tick lock while the last writes of a tick follow.
DAEMON_LOCK = "run.lock"  # Held by the service for each peer that it runs.
SERVICE_LOCK = "service.lock"  # In the home. Held by the service.
SIGNING_LOCK = "sign.lock"
SETUP_LOCK = "setup.lock"  # In the home. Held while a setup creates or joins a network.
WEB_LOCK = "web.lock"  # Held by the dashboard's server.
_RETRY_INTERVAL_MS = 50
_MAX_ATTEMPTS = 6_000  # Five minutes in total, because the holder may be waiting for a passphrase.
_HOLD_ATTEMPTS = 5
_HOLD_RETRY_MS = 30
_POLL_LOCK = "glance.lock"


@contextmanager
def try_acquire(folder: str | None, name: str = TICK_LOCK) -> Iterator[bool]:
    """Try to take an exclusive file lock for the `with` block, and yield whether it worked.

    Args:
        folder: The peer's directory. None (an in-memory peer) always succeeds.
        name: The name of the lock file.
    """
    if folder is None:
        yield True
        return
    with _open_lock_file(folder, name) as descriptor:
        while (
            not (acquired := try_lock(descriptor))
            and name == TICK_LOCK
            and is_held(folder, _POLL_LOCK)
        ):
            sleep_ms(_RETRY_INTERVAL_MS)
        yield acquired


@contextmanager
def hold_lock(folder: str, name: str) -> Iterator[bool]:
    """Take a lock for the `with` block, and yield whether that worked.

    It is tried several times, because other commands hold a lock briefly to test it.
    """
    for _ in range(_HOLD_ATTEMPTS):
        with try_acquire(folder, name) as acquired:
            if acquired:
                yield True
                return
        sleep_ms(_HOLD_RETRY_MS)
    yield False


@contextmanager
def try_acquire_directory(folder: str) -> Iterator[bool]:
    """Try to lock a peer's directory without writing to it, and yield whether that worked.

    Raises:
        OSError: The directory cannot be opened.
    """
    descriptor = open_directory_lock(folder)
    try:
        yield try_lock(descriptor)
    finally:
        os.close(descriptor)


@contextmanager
def try_acquire_briefly(folder: str | None) -> Iterator[bool]:
    """Try to take the tick lock for a few seconds, and yield whether it worked.

    A tick that starts in the meantime waits for the lock instead of being skipped.
    """
    if folder is None:
        yield True
        return
    with (
        _open_lock_file(folder, _POLL_LOCK) as poll_lock,
        _open_lock_file(folder, TICK_LOCK) as tick_lock,
    ):
        yield try_lock(poll_lock) and try_lock(tick_lock)


@contextmanager
def _open_lock_file(folder: str, name: str) -> Iterator[int]:
    path = os.path.join(folder, name)
    try:
        descriptor = open_private(path, os.O_RDWR)
    except OSError as error:
        raise make_write_error(path, error) from error
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def try_acquire_inheritable(folder: str, name: str) -> Iterator[int | None]:
    """Try to take a file lock that child processes can inherit through its descriptor.

    Yields:
        The descriptor, or None if another process holds the lock. The lock is held until every
        process with the descriptor has exited.
    """
    with _open_lock_file(folder, name) as descriptor:
        yield descriptor if try_lock(descriptor) else None


@contextmanager
def wait_for_lock(folder: str, name: str, on_wait: Callable[[], None]) -> Iterator[None]:
    """Wait until a file lock is free, then hold it for the `with` block.

    Args:
        folder: The directory of the lock file.
        name: The name of the lock file.
        on_wait: Called once if the wait takes longer than a second.

    Raises:
        SomaError: The lock was not released within five minutes.
        HomeError: The disk does not support locks.
    """
    for attempt in range(_MAX_ATTEMPTS):
        with try_acquire(folder, name) as acquired:
            if acquired:
                yield
                return
        if attempt * _RETRY_INTERVAL_MS == 1_000:
            on_wait()
        sleep_ms(_RETRY_INTERVAL_MS)
    raise SomaError(
        f"another command still holds the lock {os.path.join(folder, name)}", "stop it first"
    )


def is_held(folder: str | None, name: str) -> bool:
    """Return whether any process holds a file lock. This works in a read-only home too.

    Raises:
        HomeError: The lock file exists but cannot be read.
    """
    if folder is None or not os.path.exists(path := os.path.join(folder, name)):
        return False
    try:
        descriptor = os.open(path, os.O_RDONLY)
    except FileNotFoundError:
        return False
    except OSError as error:
        raise make_read_error(path, error) from error
    try:
        return is_locked(descriptor)
    finally:
        os.close(descriptor)
