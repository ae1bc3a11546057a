"""Kernel locks: one tick of an identity at a time, and one command that signs as a steward.

They lie in the identity's directory, on a local disk, and the kernel frees them when their process
ends in whatever way. They do not cover `send`: the database does. Whoever holds that of ticks for a
moment, to look for mail, says so with another one (`glance`), and is waited for: else a tick that
is due would be left out for it.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from peer.core.clock import sleep_ms
from peer.storage.paths import make_write_error, open_private, try_lock
from soma_protocol.errors import SomaError

TICK_LOCK = "lock"
DAEMON_LOCK = "run.lock"  # of whoever keeps a resident alive
SIGNING_LOCK = "sign.lock"
WEB_LOCK = "web.lock"  # of whoever serves its pages
_RETRY_INTERVAL_MS = 50
_MAX_ATTEMPTS = 6_000  # five minutes: somebody may have to type a passphrase
_POLL_LOCK = "glance.lock"


@contextmanager
def try_acquire(folder: str | None, name: str = TICK_LOCK) -> Iterator[bool]:
    """Whether this process got the lock of a directory; None (a peer in memory) always does.

    `name` is the lock's file: one for ticks, another one for whoever is resident.
    """
    if folder is None:
        yield True
        return
    with _open_lock_file(folder, name) as descriptor:
        while (
            not (mine := try_lock(descriptor)) and name == TICK_LOCK and is_held(folder, _POLL_LOCK)
        ):
            sleep_ms(_RETRY_INTERVAL_MS)
        yield mine


@contextmanager
def try_acquire_briefly(folder: str | None) -> Iterator[bool]:
    """The same for ticks' lock, held for seconds at most: a tick waits for it."""
    if folder is None:
        yield True
        return
    with _open_lock_file(folder, _POLL_LOCK) as first, _open_lock_file(folder, TICK_LOCK) as second:
        yield try_lock(first) and try_lock(second)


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
    """A lock that programs which are given its descriptor hold as well, until all of them ended.

    None: another one has it.
    """
    with _open_lock_file(folder, name) as descriptor:
        yield descriptor if try_lock(descriptor) else None


@contextmanager
def wait_for_lock(folder: str, name: str, on_wait: Callable[[], None]) -> Iterator[None]:
    """Hold a lock of a directory, as soon as others have let go of it.

    `waiting` is called once if that takes more than a second. SomaError after five minutes,
    HomeError where the disk takes no lock.
    """
    for number in range(_MAX_ATTEMPTS):
        with try_acquire(folder, name) as mine:
            if mine:
                yield
                return
        if number * _RETRY_INTERVAL_MS == 1_000:
            on_wait()
        sleep_ms(_RETRY_INTERVAL_MS)
    raise SomaError(f"another command still holds {os.path.join(folder, name)}; end it first")


def is_held(folder: str | None, name: str) -> bool:
    """Whether somebody holds a lock of a directory now; nothing is made to find out."""
    if folder is None or not os.path.exists(os.path.join(folder, name)):
        return False
    with try_acquire(folder, name) as mine:
        return not mine
