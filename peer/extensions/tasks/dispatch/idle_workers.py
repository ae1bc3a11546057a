"""Let a daemon reuse its idle workers, because a new process needs most of a second to load.

An idle worker creates a marker file that its daemon has named. The daemon deletes the file to wake
the worker, and the worker deletes it to exit. Only one deletion can succeed, so both agree on the
outcome. Commands start their own workers, because their environment may differ from the daemon's.
"""

from __future__ import annotations

import os

from peer.kernel.base import lock
from peer.kernel.base.clock import sleep_ms
from peer.kernel.base.departure import is_departing
from peer.kernel.storage.paths import open_private

_IDLE_TIMEOUT_MS = 10_000
_POLL_INTERVAL_MS = 100


def wait_for_reuse(folder: str, marker: str) -> bool:
    """Wait up to ten seconds, and return whether the daemon has woken this worker.

    Args:
        folder: The peer's directory.
        marker: The path of this worker's marker file.
    """
    try:
        os.close(open_private(marker, os.O_WRONLY))
    except OSError:
        return False
    for _ in range(_IDLE_TIMEOUT_MS // _POLL_INTERVAL_MS):
        if is_departing(folder) or not lock.is_held(folder, lock.DAEMON_LOCK):
            break
        if not os.path.exists(marker):
            return True
        sleep_ms(_POLL_INTERVAL_MS)
    if remove_marker(marker):
        return False
    # The daemon was faster, unless the disk is read-only or the whole home has been deleted.
    return not os.path.exists(marker) and os.path.isdir(folder)


def remove_marker(marker: str) -> bool:
    """Delete a worker's marker file, which wakes the worker, and return whether it was idle."""
    try:
        os.unlink(marker)
    except OSError:
        return False
    return True
