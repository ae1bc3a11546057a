"""Decide the fate of a task's commits on its coordinator, without running git.

Every function must be called inside a transaction.
"""

from __future__ import annotations

from peer.core.context import Context
from peer.storage.merge_queues import MergeQueue
from peer.storage.tasks import Task
from soma_protocol.records import replace
from soma_protocol.task_records import MergeQueueState, TaskCode


def accept_submission(peer: Context, submitter: str, state: MergeQueueState, path: str) -> None:
    """Create or update a merge queue, just before tasks are added to it.

    Args:
        peer: The local peer, which coordinates the queue.
        submitter: The submitter's full address, or "" for the local peer.
        state: The result of `repositories.prepare_submission` on the submitter.
        path: The user's repository, or "" if another peer is the submitter.
    """
    if peer.home.merge_queues.find(state.id) is None:
        peer.home.merge_queues.put(MergeQueue(submitter, "", path, state))


def admit_task(peer: Context, task: Task, *, skip_baseline: bool = False) -> None:
    """Make a task that was just added, retried or moved here wait for its queue's baseline."""


def fix_base(peer: Context, task: Task) -> Task:
    """Start a task's new attempt at the tip of the integration branch, and return the task."""
    if task.code.queue is None:
        return task
    tip = peer.home.merge_queues.get(task.code.queue).state.tip
    peer.home.tasks.set_code(task, replace(task.code, base=tip))
    return peer.home.tasks.get_by_row_id(task.row_id)


def withdraw_commits(peer: Context, task: Task) -> None:
    """Take the commits of a task that was just cancelled off the integration branch."""


def rebase_queue(peer: Context, state: MergeQueueState) -> None:
    """Rebuild an integration branch on the user's new commit, `state.root`."""


def mark_merged(peer: Context, task: Task, data: dict[str, object]) -> None:
    """Record that the user's branch has a task's commits.

    Args:
        peer: The local peer.
        task: The task.
        data: The untrusted data of the submitter's command `merged`.
    """
    peer.home.tasks.set_code(task, replace(task.code, merged=True))


def detach_from_queue(code: TaskCode, queue_id: str) -> TaskCode:
    """Return a task's commits for a new coordinator's queue, where they have to land again."""
    return replace(code, queue=queue_id)
