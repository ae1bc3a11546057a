"""Submit tasks. The command, the tools, the dashboard, the chat and A2A all use `submit_request`.

with Peer.open() as peer:
    task = do(peer.local, "Summarize the open incidents.", wait=600)
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from peer.coding.code.results import refresh_results
from peer.coding.tasks.storage.options import (
    DEFAULT_TASK_OPTIONS,
    USER_ORIGIN,
    TaskOptions,
    TaskOrigin,
)
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.syncing import start_worker_for

if TYPE_CHECKING:
    from peer.coding.tasks.submission.prepare import PreparedTasks
    from peer.coding.tasks.views.models import TaskSummary
    from peer.home.local_peer import LocalPeer

__all__ = ["TaskOptions", "do", "submit_request"]


def do(
    peer: LocalPeer,
    text: str,
    *,
    method: str = "",
    options: TaskOptions = DEFAULT_TASK_OPTIONS,
    origin: TaskOrigin = USER_ORIGIN,
    key: str | None = None,
    priority: int = 2,
    after: Sequence[str] = (),
    attach: Sequence[str] = (),
    wait: float | None = None,
    on_warning: Callable[[str], object] = lambda warning: None,
) -> TaskSummary:
    """Submit a task for an agent or a built-in method to run in the background.

    If an agent's session submits the task, the end of the task wakes that session.

    Args:
        peer: The submitter.
        text: The task description.
        method: The method that runs the task. Inferred from the text by default.
        options: Where, when and how the task runs. For example, `TaskOptions(repo=".",
            uncommitted=True)` starts it from the working tree, and `kind="report"` asks only for a
            text, such as a review.
        origin: The facts about its creation, if the user is not its author.
        key: An idempotency key. Submitting the same key again does not create a second task.
        priority: From 0 (most urgent) to 4.
        after: The ids of tasks that must finish first.
        attach: Paths of files to give to the task.
        wait: Block for at most this many seconds, until it has finished or needs a person.
        on_warning: Called with each warning that `peer do` would print.

    Returns:
        The task, which may be waiting for an approval.

    Raises:
        UsageError: The task or its options are invalid.
        NotFoundError: A dependency, the target peer or the squad does not exist.
        HumanNeededError: The caller is not permitted to submit this task.
        TimedOutError: The task did not finish within `wait` seconds. It keeps running.
    """
    from peer.coding.tasks.submission.prepare import prepare_tasks
    from peer.coding.tasks.waiting import wait_for_task

    request = NewTask(text, method, options, priority, tuple(after), tuple(attach))
    prepared = prepare_tasks(peer, request, "script", key=key, origin=origin)
    [task], _ = submit_request(peer, prepared, on_warning)
    return task if wait is None else wait_for_task(peer, task.id, wait)


def submit_request(
    peer: LocalPeer,
    prepared: PreparedTasks,
    on_warning: Callable[[str], object] = lambda warning: None,
) -> tuple[list[TaskSummary], bool]:
    """Submit a task or all tasks of a plan, and start a worker. The errors are those of `do`.

    Args:
        peer: The submitter.
        prepared: The result of `peer.coding.tasks.submission.prepare.prepare_tasks`.
        on_warning: Called with each warning that `peer do` would print.

    Returns:
        The tasks in the order of the request, and False if they had been submitted before.
    """
    from peer.coding.tasks.submission.submit import submit_tasks

    for line in prepared.describe_snapshots(peer):
        on_warning(line)
    if any(task.options.repo for task in prepared.tasks.values()):
        refresh_results(peer)  # A submission rebuilds the unmerged tasks.
    submitted = submit_tasks(peer, prepared)
    tasks = start_worker_for(peer, submitted.tasks)
    for warning in submitted.warnings:
        on_warning(warning)
    return tasks, submitted.is_new
