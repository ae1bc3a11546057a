"""Compare tasks with their pull requests, without running git or asking a forge."""

from __future__ import annotations

from peer.coding.forge.storage.pull_requests import PullRequestStore
from peer.coding.tasks.lifecycle.states import is_ready
from peer.coding.tasks.pull_requests import PullRequestSummary
from peer.coding.tasks.storage.rows import Task
from peer.home.local_peer import LocalPeer


def has_unpublished_work(peer: LocalPeer, task: Task) -> bool:
    """Return whether a done task has commits that are in no open or merged pull request."""
    if not (is_ready(task) and task.code.landed) or task.is_merged:
        return False
    row = peer.home[PullRequestStore].find_by_task(task.id)
    if row is None or row.state in ("pending", "closed"):
        return True
    return not {*task.code.landed} <= {*row.tasks[task.id]}


def summarize_pull_request(peer: LocalPeer, task: Task) -> PullRequestSummary | None:
    """Return the stored state of an own task's pull request, or None if it is not to have one."""
    row = peer.home[PullRequestStore].find_by_task(task.id)
    has_no_work = task.discards_changes or (task.is_finished and not task.code.landed)
    if row is None and (has_no_work or not task.options.pull_request):
        return None
    is_behind = has_unpublished_work(peer, task)
    if row is None:
        return PullRequestSummary("pending", None, None, is_behind)
    return PullRequestSummary(row.state, row.url or None, row.branch, is_behind)
