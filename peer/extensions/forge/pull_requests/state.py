"""Compare tasks with their pull requests, without running git or asking a forge."""

from __future__ import annotations

from peer.extensions.forge.storage.pull_requests import PullRequestStore
from peer.extensions.tasks.lifecycle.states import is_ready
from peer.extensions.tasks.storage.rows import Task
from peer.kernel.base.local_peer import LocalPeer


def has_unpublished_work(peer: LocalPeer, task: Task) -> bool:
    """Return whether a done task has commits that are in no open or merged pull request."""
    if not (is_ready(task) and task.code.landed) or task.is_merged:
        return False
    row = peer.home[PullRequestStore].find_by_task(task.id)
    if row is None or row.state in ("pending", "closed"):
        return True
    return not {*task.code.landed} <= {*row.tasks[task.id]}
