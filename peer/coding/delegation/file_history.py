"""Look up the paths that insights cite without touching a task's checkout."""

from __future__ import annotations

from peer.coding.lessons.staleness import FileHistory
from peer.coding.tasks.repository.repositories import identify_task_repository, open_mirror
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.home.local_peer import LocalPeer


def open_task_history(peer: LocalPeer, task: Task) -> FileHistory | None:
    """Return the history of a task's base commit in the peer's mirror, or None if it has none."""
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    if queue is None or peer.folder is None:
        return None
    commit = task.code.base or queue.state.tip
    return FileHistory(open_mirror(peer, queue).path, commit, identify_task_repository(peer, task))
