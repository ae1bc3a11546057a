"""Bring the records of what is merged in line with the user's repositories."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from peer.core.local_peer import LocalPeer
from peer.storage.tasks.merge_queues import MergeQueue
from peer.storage.tasks.rows import Task
from peer.tasks.dispatch.assign import sync_tasks
from peer.tasks.merging.peer_branch import update_user_branch
from peer.tasks.merging.unmerged import (
    UserBranch,
    is_ready,
    list_unmerged_tasks,
    list_user_queues,
)
from peer.tasks.policy import permissions
from peer.tasks.policy.acceptance import has_unaccepted_evidence
from peer.tasks.submission.commands import stage_command
from peer.tasks.workspace.repo_config import read_repository_config
from soma_protocol import wire
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace
from soma_protocol.task_records import MergeQueueState


def refresh_queues(peer: LocalPeer) -> None:
    """Record the tasks that reached the user's branches by hand, and update the `peer/` branches.

    A repository that is unusable at the moment is skipped.
    """
    if permissions.get_calling_task(peer) is not None:
        return
    for queue in list_user_queues(peer):
        tasks = list_unmerged_tasks(peer, queue)
        if not any(task.code.landed or task.state == "cancelled" for task in tasks):
            continue
        with suppress(SomaError):
            branch = UserBranch(peer, queue)
            landed = [task for task in tasks if is_ready(task) and task.code.landed]
            counts = branch.count_merged_commits(landed)
            if merged := [task for task in landed if len(task.code.landed) <= counts[task.id]]:
                record_merged(peer, queue, merged)
            update_user_branch(peer, queue)


def record_merged(peer: LocalPeer, queue: MergeQueue, tasks: Sequence[Task]) -> None:
    """Tell a queue's coordinator that the user's branch has some of its tasks."""
    data = {"queue": wire.dump(_describe_head(peer, queue))}
    with peer.home.transaction():
        for task in tasks:
            current = peer.home.tasks.get_by_row_id(task.row_id)
            if not current.code.landed and has_unaccepted_evidence(peer, current):
                continue  # The user can still reject it.
            # If the task has gained a commit meanwhile, the trailers decide at the next refresh.
            is_unchanged = is_ready(current) and current.code.landed == task.code.landed
            if is_unchanged and not current.is_merged:
                stage_command(peer, current, "merged", data=data)
    sync_tasks(peer, tasks)


def _describe_head(peer: LocalPeer, queue: MergeQueue) -> MergeQueueState:
    """Return a queue that starts at the user's latest commit, from which a takeover continues."""
    if queue.state.snapshot:  # The working tree is sent again only on request.
        return peer.home.merge_queues.find_submitted_state(queue.id) or queue.state
    branch = UserBranch(peer, queue)
    branch.copy_head_to_mirror()
    branch.mirror.keep_commits(queue.id, branch.head)
    config = queue.state.config
    with suppress(UsageError):  # The next submission reports a mistake in `.peer.toml`.
        config = read_repository_config(branch.repository.git, branch.head)
    return replace(
        queue.state,
        root=branch.head,
        tip=branch.head,
        revision=0,
        baseline="pending",
        config=config,
    )
