"""Clean up after all dead workers, including the checks that they have started."""

from __future__ import annotations

import os

from peer.coding.code.workspace.check_slots import clean_up_checks
from peer.coding.tasks.storage.worker_files import (
    ATTEMPT_LOCK,
    list_open_attempts,
)
from peer.coding.tasks.task_paths import get_task_dir
from peer.coding.tasks.worker.open_attempts import clear_orphans
from peer.home import lock
from peer.home.local_peer import LocalPeer


def clean_up_attempts(peer: LocalPeer) -> None:
    """Kill the processes and delete the temporary files that dead workers have left behind."""
    for task_id in list_open_attempts(peer):
        folder = get_task_dir(peer, task_id)
        with lock.try_acquire(folder if os.path.isdir(folder) else None, ATTEMPT_LOCK) as is_free:
            if is_free:
                clear_orphans(peer, task_id)
    clean_up_checks(peer)
