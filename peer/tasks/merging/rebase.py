"""Rebuild the user's unmerged tasks on the latest commit, or on the current working tree."""

from __future__ import annotations

from peer.core.caller import require_user
from peer.core.local_peer import LocalPeer
from peer.core.text import Row
from peer.storage.tasks.merge_queues import MergeQueue
from peer.storage.tasks.rows import Task
from peer.tasks.lifecycle.merge_state import is_paused_by_baseline
from peer.tasks.merging.refresh import refresh_queues
from peer.tasks.merging.unmerged import Log, UserBranch, list_unmerged_tasks, list_user_queues
from peer.tasks.submission.commands import submit_command
from peer.tasks.transfer.submissions import is_unaccepted
from peer.tasks.workspace.repositories import open_mirror, prepare_submission
from peer.tasks.workspace.uncommitted import capture_uncommitted, describe_snapshot
from soma_protocol import wire
from soma_protocol.errors import UsageError
from soma_protocol.records import replace
from soma_protocol.task_records import MergeQueueState


def rebase_queues(peer: LocalPeer, task_id: str = "", log: Log = lambda line: None) -> list[Task]:
    """Send the latest commits of the user's branches to the coordinators of their unmerged tasks.

    Args:
        peer: The local peer.
        task_id: Limits this to the merge queue of one task. Only then are tasks rebuilt that
            started from uncommitted changes, because that sends the working tree again.
        log: Receives notes about such tasks.

    Returns:
        One task of each queue that is being rebuilt. A queue that is up to date is left alone,
        unless its baseline has failed.

    Raises:
        UsageError: A branch is not checked out, or its repository is unusable.
        HumanNeededError: The caller is an agent.
    """
    require_user(peer.caller, "rebase tasks")
    refresh_queues(peer)
    only_queue = peer.home.tasks.get(task_id).code.queue if task_id else None
    updates: list[tuple[Task, str, Row]] = []
    for queue in list_user_queues(peer):
        tasks = [
            task
            for task in list_unmerged_tasks(peer, queue)
            if task.state != "cancelled" and (task.state != "done" or task.code.landed)
            if not is_unaccepted(task)
        ]
        if not tasks or (task_id and queue.id != only_queue):
            continue
        if queue.state.snapshot:
            if not task_id:
                command = f"peer task rebase {tasks[0].id[:8]}"
                log(f"skipped work on uncommitted changes; `{command}` sends your working tree")
            elif captured := _capture_again(peer, queue, log):
                updates.append((tasks[0], "rebase", {"queue": wire.dump(captured)}))
            continue
        branch = UserBranch(peer, queue)
        if branch.head == queue.state.root:
            # The cause of a failed baseline may have been outside the repository.
            updates += [(task, "retry", {}) for task in tasks if is_paused_by_baseline(task)][:1]
            continue
        state = prepare_submission(peer, branch.repository.path, queue.coordinator)
        if state.id != queue.id:
            raise UsageError(
                f"the tasks belong to the branch {branch.name}; check it out in {queue.path} first"
            )
        updates.append((tasks[0], "rebase", {"queue": wire.dump(state)}))
    return [submit_command(peer, task, action, data=data) for task, action, data in updates]


def _capture_again(peer: LocalPeer, queue: MergeQueue, log: Log) -> MergeQueueState | None:
    """Return a queue that starts at the current working tree, or None if it does so already."""
    snapshot = capture_uncommitted(peer, queue.path)
    mirror = open_mirror(peer, queue)
    if snapshot.tree == mirror.git.resolve_tree(queue.state.root):
        return None
    for line in describe_snapshot(snapshot, peer.short_name(queue.coordinator or peer.address)):
        log(line)
    state = prepare_submission(peer, queue.path, queue.coordinator, snapshot)
    mirror.keep_commits(queue.id, state.root)
    return replace(state, id=queue.id, target=queue.state.target, snapshot=queue.state.snapshot)
