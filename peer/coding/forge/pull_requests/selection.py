"""Decide which tasks share a pull request, without running git."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from peer.coding.code.merging.merge import list_unmerged_predecessors, select_tasks
from peer.coding.forge.pull_requests.state import has_unpublished_work
from peer.coding.forge.storage.pull_requests import PullRequestRow, PullRequestStore
from peer.coding.tasks.lifecycle.merge_records import (
    get_target,
    list_user_queues,
    recall_landing,
)
from peer.coding.tasks.lifecycle.states import is_ready
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import UsageError


class Selection(NamedTuple):
    """All tasks of one pull request, oldest first, and its row if it has one already."""

    row: PullRequestRow | None
    tasks: list[Task]


def select_pull_requests(peer: LocalPeer, ids: Sequence[str]) -> tuple[list[Selection], list[Task]]:
    """Return the pull requests for some tasks, and the tasks that wait for a predecessor.

    A task stays in its pull request, and joins that of its plan or of a predecessor. The other
    tasks get one for each submission with `--pr`, and one for each branch of the user.

    Args:
        peer: The local peer.
        ids: Task IDs or prefixes. Empty selects every task with unpublished work.

    Raises:
        UsageError: A named task is not ready, or a task depends on two pull requests.
    """
    unpublished = [
        task
        for queue in (() if ids else list_user_queues(peer))
        for task in map(recall_landing, peer.home[TaskStore].list_by_queue(queue.id))
        if has_unpublished_work(peer, task)
    ]
    tasks, skipped = select_tasks(peer, ids, among=unpublished)
    selections: dict[tuple[str | None, ...], Selection] = {}
    for task in (task for task in tasks if task.code.landed):
        row = _find_row(peer, task)
        state = peer.home[MergeQueueStore].get(task.code.queue).state
        target = (state.repository, get_target(peer, task), state.pull_request)
        key = (row.branch,) if row else target
        members = selections.setdefault(key, Selection(row, _list_members(peer, row))).tasks
        if all(task.id != member.id for member in members):
            members.append(task)
    return list(selections.values()), skipped


def require_ready(tasks: Sequence[Task]) -> None:
    """Raise UsageError if an agent has gone back to work on a task of a pull request."""
    for task in tasks:
        if not is_ready(task):
            raise UsageError(
                f"task {task.id[:8]} of the pull request is not done, so nothing was pushed",
                f"see `peer task show {task.id[:8]}`",
            )


def _find_row(peer: LocalPeer, task: Task) -> PullRequestRow | None:
    queue = peer.home[MergeQueueStore].get(task.code.queue)
    related = list_unmerged_predecessors(peer, task)
    if queue.state.pull_request:
        related += peer.home[TaskStore].list_by_queue(queue.id, include_archived=True)
    candidates = (peer.home[PullRequestStore].find_by_task(other.id) for other in related)
    rows = {row.branch: row for row in candidates if row and row.is_active}
    if len(rows) > 1:
        raise UsageError(
            f"task {task.id[:8]} depends on the pull requests of {' and '.join(rows)}",
            "publish it after they are merged, and name the other tasks until then",
        )
    return next(iter(rows.values()), None)


def _list_members(peer: LocalPeer, row: PullRequestRow | None) -> list[Task]:
    store = peer.home[TaskStore]
    tasks = map(store.get, filter(store.exists, row.tasks if row else ()))
    return [recall_landing(task) for task in tasks if task.state != "cancelled"]
