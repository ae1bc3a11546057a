"""Let the service reuse its idle workers, because a new one needs half a CPU second to load.

An idle worker holds no lock and no open peer, only a marker file that the service has named. The
service deletes the file to wake the worker, and the worker deletes it to exit. Only one deletion
can succeed, so both agree on the outcome. Commands start their own workers, because their settings
and secrets may differ from those of the service.
"""

from __future__ import annotations

import os

from peer.home import lock
from peer.home.clock import sleep_ms
from peer.home.processes.departure import is_departing
from peer.home.storage.paths import open_private

MARKER_PREFIX = "idle-worker-"  # In the identity's directory.
IDLE_TIMEOUT_MS = 10_000
POLL_INTERVAL_MS = 100


def wait_for_reuse(folder: str, idle_id: int) -> bool:
    """Wait up to ten seconds, and return whether the service has woken this worker.

    Args:
        folder: The peer's directory.
        idle_id: The number in the name of this worker's marker.
    """
    marker = os.path.join(folder, f"{MARKER_PREFIX}{idle_id}")
    try:
        os.close(open_private(marker, os.O_WRONLY))
    except OSError:
        return False
    for _ in range(IDLE_TIMEOUT_MS // POLL_INTERVAL_MS):
        has_service = lock.is_held(folder, lock.DAEMON_LOCK) and not is_departing(folder)
        if not (has_service and os.path.exists(marker)):
            break
        sleep_ms(POLL_INTERVAL_MS)
    if remove_marker(marker):
        return False
    # The service was faster, unless the disk is read-only or the home is being deleted.
    return not os.path.exists(marker) and lock.is_held(folder, lock.DAEMON_LOCK)


def remove_marker(marker: str) -> bool:
    """Delete a worker's marker file, which wakes the worker, and return whether it was idle."""
    try:
        os.unlink(marker)
    except OSError:
        return False
    return True
