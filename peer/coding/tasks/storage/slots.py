"""The number of tasks that a peer may run in parallel."""

from __future__ import annotations

from peer.coding.tasks.storage.store import TaskStore
from peer.engines.settings import WORK
from peer.home.local_peer import LocalPeer


def list_worker_slots(peer: LocalPeer) -> range:
    """Return the numbers of the worker slots, one for each task that may run in parallel.

    Each agent that waits for its subtasks adds a slot, so that it cannot starve them.
    """
    return range(peer.settings[WORK].slots + peer.home[TaskStore].count_waiting_for_subtasks())
