"""Rebuild the user's unmerged tasks on the latest commit, or on the current working tree."""

from __future__ import annotations

from collections.abc import Sequence

from peer.coding.code.merging.errors import QueueFailure, collect_failure
from peer.coding.code.merging.refresh import refresh_queues
from peer.coding.code.merging.unmerged import (
    Log,
    UserBranch,
    describe_target,
    list_unmerged_tasks,
    open_task_branch,
    select_queues,
)
from peer.coding.tasks.lifecycle.merge_records import MergeRecord, store_merge_record
from peer.coding.tasks.lifecycle.merge_state import is_left_behind, is_paused_by_baseline
from peer.coding.tasks.lifecycle.states import is_unaccepted
from peer.coding.tasks.repository.locations import locate_repository
from peer.coding.tasks.repository.repositories import open_mirror, prepare_submission
from peer.coding.tasks.repository.uncommitted import capture_uncommitted, describe_snapshot
from peer.coding.tasks.storage.merge_queues import MergeQueue
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.wire.task_records import MergeQueueState
from peer.home.caller import require_user
from peer.home.local_peer import LocalPeer
from soma_protocol import wire
from soma_protocol.errors import UsageError
from soma_protocol.records import replace


def rebase_queues(
    peer: LocalPeer,
    task_id: str = "",
    log: Log = lambda line: None,
    *,
    into: str = "",
    failures: list[QueueFailure] | None = None,
) -> list[Task]:
    """Send the latest commits of the user's branches to the coordinators of their unmerged tasks.

    Args:
        peer: The local peer.
        task_id: Limits this to the merge queue of one task. Only then are tasks rebuilt that
            started from uncommitted changes, because that sends the working tree again.
        log: Receives notes about such tasks.
        into: The branch on which the tasks are rebuilt, and to which they belong from then on.
        failures: Receives the queues that cannot be rebuilt. Without it, the first error is raised
            after the other queues have been handled.

    Returns:
        One task of each queue that is being rebuilt. A queue that is up to date is left alone,
        unless its baseline has failed.

    Raises:
        UsageError: A branch is gone, or its repository is unusable.
        HumanNeededError: The caller is an agent.
    """
    require_user(peer.caller, "rebase tasks")
    refresh_queues(peer)
    named = [peer.home[TaskStore].get(task_id)] if task_id else []
    rebuilt = []
    errors = [] if failures is None else failures
    for queue in select_queues(peer, named, into):
        tasks = [
            task
            for task in list_unmerged_tasks(peer, queue)
            if task.state != "cancelled" and (task.state != "done" or task.code.landed)
            if not is_unaccepted(task)
        ]
        if not tasks or (
            queue.state.pull_request and not named and not any(map(is_paused_by_baseline, tasks))
        ):
            continue
        with collect_failure(errors, tasks, describe_target(peer, tasks[0], into)):
            if queue.state.pull_request:
                rebuilt += _rebase_on_remote(peer, queue, tasks, into)
            elif not queue.state.snapshot:
                branch = open_task_branch(peer, (named or tasks)[0], into)
                rebuilt += _rebase_on_branch(peer, branch, tasks)
                for task in tasks if into else ():
                    store_merge_record(peer, task, MergeRecord(into))
            elif into or not task_id:
                command = f"peer task rebase {tasks[0].id[:8]}"
                log(f"skipped work on uncommitted changes; `{command}` sends your working tree")
            elif captured := _capture_again(peer, queue, log):
                data = {"queue": wire.dump(captured)}
                rebuilt.append(submit_command(peer, tasks[0], "rebase", data=data))
    if errors and failures is None:
        raise errors[0].error
    return rebuilt


def _rebase_on_branch(peer: LocalPeer, branch: UserBranch, tasks: Sequence[Task]) -> list[Task]:
    """Send a branch's commit to a queue's coordinator; return the task with the command, if any."""
    queue = branch.queue
    is_current = branch.head == queue.state.root and branch.clone == queue.state.clone
    if is_current and not any(map(is_left_behind, tasks)):
        return _retry_baseline(peer, tasks)
    state = prepare_submission(peer, branch.repository.path, queue.coordinator, branch=branch.name)
    branch.copy_head_to_mirror()
    branch.mirror.keep_commits(queue.id, *state.submitted_commits)
    state = replace(
        state, id=queue.id, repository=queue.state.repository, target=queue.state.target
    )
    return [submit_command(peer, tasks[0], "rebase", data={"queue": wire.dump(state)})]


def _rebase_on_remote(
    peer: LocalPeer, queue: MergeQueue, tasks: Sequence[Task], into: str
) -> list[Task]:
    """Do the same with the latest commit of a pull request's base branch."""
    if into:
        raise UsageError("a pull request keeps its base branch; remove --into")
    state = prepare_submission(
        peer,
        locate_repository(peer, queue).path,
        queue.coordinator,
        branch=queue.state.target,
        repository_id=queue.state.repository,
        pull_request=queue.state.pull_request,
    )
    if state.root == queue.state.root:
        return _retry_baseline(peer, tasks)
    return [submit_command(peer, tasks[0], "rebase", data={"queue": wire.dump(state)})]


def _retry_baseline(peer: LocalPeer, tasks: Sequence[Task]) -> list[Task]:
    """Run a failed baseline again, because its cause may have been outside the repository."""
    paused = [task for task in tasks if is_paused_by_baseline(task)]
    return [submit_command(peer, task, "retry") for task in paused[:1]]


def _capture_again(peer: LocalPeer, queue: MergeQueue, log: Log) -> MergeQueueState | None:
    """Return a queue that starts at the current working tree, or None if it does so already."""
    path = locate_repository(peer, queue).path
    snapshot = capture_uncommitted(peer, path)
    mirror = open_mirror(peer, queue)
    if snapshot.tree == mirror.git.resolve_tree(queue.state.root):
        return None
    for line in describe_snapshot(snapshot, peer.short_name(queue.coordinator or peer.address)):
        log(line)
    state = prepare_submission(peer, path, queue.coordinator, snapshot)
    mirror.keep_commits(queue.id, *state.submitted_commits)
    return replace(state, id=queue.id, target=queue.state.target, snapshot=queue.state.snapshot)
