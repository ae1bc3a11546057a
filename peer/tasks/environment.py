"""Environment variables, locks and the search path that workers share with the rest of the peer."""

from __future__ import annotations

import os

from peer.core.context import Context
from peer.core.settings import AGENT_MARKERS

WAITING_LOCK = "waiting.lock"  # Held by the one worker that waits for a future task.
TASK_VARIABLE = "PEER_TASK"  # The attempt that a process belongs to, as `ADDRESS/TASK:ATTEMPT`.
AGENT_VARIABLE = "PEER_AGENT"  # The address that a task's processes send messages as.
USER_PATH_KEY = "path"


def is_called_by_agent() -> bool:
    """Return whether a connected agent or a task started this process."""
    return any(map(os.environ.get, AGENT_MARKERS))


def slot_lock_name(slot: int) -> str:
    """Return the name of the lock file that a worker holds while it occupies a slot.

    Each slot runs one task at a time. The kernel unlocks the file when the worker exits.
    """
    return f"worker-{slot}.lock"


def list_worker_slots(peer: Context) -> range:
    """Return the numbers of the worker slots, one for each task that may run in parallel.

    Each agent that waits for its subtasks adds a slot, so that it cannot starve them.
    """
    return range(peer.settings.work.slots + peer.home.tasks.count_waiting_for_subtasks())


def apply_user_path(peer: Context) -> None:
    """Put the directories of the user's recorded PATH in front of this process's PATH."""
    os.environ["PATH"] = get_search_path(peer)


def get_search_path(peer: Context) -> str:
    """Return the user's recorded PATH followed by this process's PATH, without duplicates.

    The user's order must win: a scheduler's PATH would select the system's Python or Node.js.
    """
    current = os.environ.get("PATH", "").split(os.pathsep)
    recorded = (peer.home.state.get_text(USER_PATH_KEY) or "").split(os.pathsep)
    return os.pathsep.join(dict.fromkeys(entry for entry in [*recorded, *current] if entry))
