"""The locks and records by which other processes see what the workers are doing."""

from __future__ import annotations

import os

from peer.home.local_peer import LocalPeer

WAITING_LOCK = "waiting.lock"  # Held by the one worker that waits for a future task.
ATTEMPT_LOCK = "attempt.lock"  # In a task's directory. Held by the worker that runs an attempt.
OPEN_ATTEMPTS = "attempts"  # In the identity's directory: the records of `open_attempts`.
OPEN_WORKSPACES = "workspaces"  # Also there: an empty file for each task that has a workspace.


def list_open_attempts(peer: LocalPeer) -> list[str]:
    """Return the IDs of the tasks with an attempt that its worker has not ended."""
    return _list_records(peer, OPEN_ATTEMPTS)


def list_open_workspaces(peer: LocalPeer) -> list[str]:
    """Return the IDs of the tasks whose workspace has yet to be cleaned up."""
    return _list_records(peer, OPEN_WORKSPACES)


def _list_records(peer: LocalPeer, directory: str) -> list[str]:
    try:
        return os.listdir(os.path.join(peer.folder, directory)) if peer.folder else []
    except OSError:
        return []


def slot_lock_name(slot: int) -> str:
    """Return the name of the lock file that a worker holds while it occupies a slot.

    Each slot runs one task at a time. The kernel unlocks the file when the worker exits.
    """
    return f"worker-{slot}.lock"


def name_merge_lock(queue_id: str) -> str:
    """Return the name of the lock file that a worker holds while it runs a merge queue's step."""
    return f"merge-{queue_id}.lock"
