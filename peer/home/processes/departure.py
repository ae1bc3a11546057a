"""Tell workers that their process or their whole machine is about to stop.

The notice for a machine is a file in the peer's directory. It expires, so that a power cut during a
shutdown does not keep the peer from working.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from peer.home.clock import SystemClock
from peer.home.storage.paths import write_private

DEPARTURE_REASON = "was shut down"
DEPARTURE_TIMEOUT_S = 40
_NOTICE_FILE = "departing"
_process_notice = threading.Event()


def is_departing(folder: str | None) -> bool:
    """Return whether this process, or the peer in a directory, must hand its work back."""
    if _process_notice.is_set() or folder is None:
        return _process_notice.is_set()
    try:
        written_s = os.stat(os.path.join(folder, _NOTICE_FILE)).st_mtime
    except OSError:
        return False
    return abs(SystemClock().wall_ms() / 1000 - written_s) < DEPARTURE_TIMEOUT_S


def begin_process_departure() -> None:
    """Ask this worker to save its work and exit, and end it if that takes too long."""
    _process_notice.set()
    deadline = threading.Timer(DEPARTURE_TIMEOUT_S, os._exit, [1])
    deadline.daemon = True
    deadline.start()


@contextmanager
def announce_departure(folder: str) -> Iterator[None]:
    """Make all workers of the peer in a directory stop during the `with` block."""
    path = os.path.join(folder, _NOTICE_FILE)
    write_private(path, b"")
    try:
        yield
    finally:
        with suppress(FileNotFoundError):
            os.unlink(path)
