"""Make the merge state of the user's tasks follow git (MORN-2, MORN-31).

`refresh_queues` compares each task with its branch, stores the result for the views, and tells the
coordinator if the branch has gained or lost the task. A queue is skipped while its tasks and the
refs of its repository are unchanged. Archived tasks are skipped while their branches only grow.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress
from functools import cache, partial

from peer.coding.code.merging.errors import StrandedError
from peer.coding.code.merging.history import compare_tasks
from peer.coding.code.merging.peer_branch import update_user_branch
from peer.coding.code.merging.stamps import compute_stamp, read_repository_refs
from peer.coding.code.merging.unmerged import (
    UserBranch,
    describe_target,
    list_unmerged_tasks,
    read_commit,
    split_by_target,
)
from peer.coding.forge.storage.pull_requests import PullRequestStore
from peer.coding.tasks.dispatch.assign import sync_tasks
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.lifecycle.merge_records import (
    MergeRecord,
    find_pull_request,
    get_target,
    list_user_queues,
    load_merge_record,
    recall_landing,
    store_merge_record,
)
from peer.coding.tasks.lifecycle.states import is_ready
from peer.coding.tasks.policy.acceptance import has_unaccepted_evidence
from peer.coding.tasks.policy.provenance import get_calling_task
from peer.coding.tasks.repository.locations import (
    find_current_worktree,
    locate_repository,
    record_location,
)
from peer.coding.tasks.repository.repo_config import read_repository_config
from peer.coding.tasks.state_keys import MERGE_STAMP, MERGED_HEADS
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.commands import stage_command
from peer.coding.tasks.wire.task_records import MergeQueueState
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.text import format_count
from soma_protocol import wire
from soma_protocol.errors import HomeError, SomaError, UsageError
from soma_protocol.records import replace

_REFRESH_LOCK = "merge-refresh.lock"


def refresh_queues(peer: LocalPeer, *, may_move: bool = True) -> None:
    """Update the merge state of all the user's tasks, and the `peer/` branches.

    Args:
        peer: The local peer.
        may_move: Whether to look for a missing repository in the current directory.
    """
    if peer.folder is None or get_calling_task(peer) is not None:
        return
    worktree = find_current_worktree(peer) if may_move else ""
    read_refs = cache(read_repository_refs)
    changed: list[Task] = []
    with suppress(OSError, HomeError), _lock_records(peer):  # The views must work on a full disk.
        for queue in list_user_queues(peer):
            key = MERGE_STAMP[queue.id]
            stamp = compute_stamp(peer, queue, read_refs)
            if stamp == peer.home.state.get(key):
                continue
            with suppress(OSError, SomaError):  # The next refresh tries again.
                with peer.home.transaction(durable=False):
                    peer.home.state.put(key, None)  # Retention must notice a failure.
                located, repository = _follow_repository(peer, queue, worktree)
                open_branch = cache(partial(_open_branch, peer, queue.id, repository))
                is_complete = _compare_queue(peer, located, repository, open_branch, changed)
                _report_stranded_tasks(peer, located, open_branch)
                is_complete &= update_user_branch(peer, located, repository)
                with peer.home.transaction(durable=False):
                    peer.home.state.put(key, stamp if is_complete else None)
    if changed:
        with suppress(SomaError):  # The next tick sends the commands.
            sync_tasks(peer, changed)


def record_merge(peer: LocalPeer, branch: UserBranch, tasks: Sequence[Task], head: str) -> None:
    """Record that a merge has moved a branch to `head`, or has changed its working tree."""
    git = branch.repository.git
    with _lock_records(peer):
        before = compare_tasks(peer, branch.repository, branch.head, tasks)
        for task in tasks:
            if task.is_merged:
                continue  # This was a copy, and the task stays with its first branch.
            record = MergeRecord()
            if not branch.is_uncommitted:
                known = before.get(task.id, record)
                revisions = f"{branch.head}..{head}"
                copies = git.run("rev-list", f"--grep={task.id}$", revisions, "--").split()
                arrivals = {commit: known.arrivals.get(commit, "") for commit in task.code.landed}
                for commit in reversed(task.code.landed):
                    if not arrivals[commit]:
                        arrivals[commit] = copies.pop(0) if copies else head
                record = MergeRecord(branch.name, head, arrivals)
                # An earlier head stays, because the refresh has to notice if it was lost.
                heads = _load_heads(peer, branch.queue)
                earlier = heads.get(branch.name, head)
                if earlier in (branch.head, head) or git.is_ancestor(earlier, head):
                    _store_heads(peer, branch.queue, heads | {branch.name: head})
            store_merge_record(peer, task, record)
        is_same_worktree = branch.repository.path == branch.queue.path  # Each has its own HEAD.
        stage_merged(peer, branch.queue, tasks, branch.repository if is_same_worktree else None)
    sync_tasks(peer, tasks)


def stage_merged(
    peer: LocalPeer,
    queue: MergeQueue,
    tasks: Sequence[Task],
    repository: UserRepository | None = None,
    *,
    is_merged: bool = True,
) -> None:
    """Queue the commands that tell a coordinator whether the user's branch has some tasks."""
    if not tasks:
        return
    data = {"queue": wire.dump(_describe_head(peer, queue, tasks, repository)), "merged": is_merged}
    with peer.home.transaction():
        for task in tasks:
            current = recall_landing(peer.home[TaskStore].get_by_row_id(task.row_id))
            if not current.code.landed and has_unaccepted_evidence(peer, current):
                continue  # The user can still reject it.
            # If the task has gained a commit meanwhile, the next refresh decides.
            is_unchanged = is_ready(current) and current.code.landed == task.code.landed
            if is_unchanged and current.is_merged != is_merged:
                stage_command(peer, current, "merged", data=data)


def _lock_records(peer: LocalPeer) -> AbstractContextManager[object]:
    """Keep a comparison with an older commit from overwriting a newer one."""
    assert peer.folder is not None
    return lock.wait_for_lock(peer.folder, _REFRESH_LOCK, lambda: None)


def _follow_repository(
    peer: LocalPeer, queue: MergeQueue, worktree: str
) -> tuple[MergeQueue, UserRepository | None]:
    """Open a queue's repository and store its current place, if it can be found."""
    repository = None
    with suppress(UsageError):
        repository = locate_repository(peer, queue, worktree)
        record_location(peer, queue.state.repository, repository)
        # In another worktree, HEAD would name another branch.
        if repository.path != queue.path and queue.state.target != "HEAD":
            with peer.home.transaction():
                queue = peer.home[MergeQueueStore].get(queue.id)._replace(path=repository.path)
                peer.home[MergeQueueStore].put(queue)
    return queue, repository


def _open_branch(
    peer: LocalPeer, queue_id: str, repository: UserRepository | None, name: str
) -> UserBranch:
    return UserBranch(peer, peer.home[MergeQueueStore].get(queue_id), name, repository=repository)


def _select_done(peer: LocalPeer, tasks: Sequence[Task]) -> list[Task]:
    """Return the done tasks with commits, except those about which a forge decides."""
    return [
        task
        for task in tasks
        if is_ready(task) and task.code.landed and not _is_decided_by_forge(peer, task)
    ]


def _is_decided_by_forge(peer: LocalPeer, task: Task) -> bool:
    request = find_pull_request(peer, task)
    return request is not None and request.state in ("open", "merged")


def _load_heads(peer: LocalPeer, queue: MergeQueue) -> dict[str, str]:
    """Return, by branch, a commit whose history has the queue's merged tasks."""
    return dict(json.loads(peer.home.state.get(MERGED_HEADS[queue.id]) or "{}"))


def _store_heads(peer: LocalPeer, queue: MergeQueue, heads: dict[str, str]) -> None:
    with peer.home.transaction(durable=False):
        peer.home.state.put(MERGED_HEADS[queue.id], json.dumps(heads))


def _compare_queue(
    peer: LocalPeer,
    queue: MergeQueue,
    repository: UserRepository | None,
    open_branch: Callable[[str], UserBranch],
    changed: list[Task],
) -> bool:
    """Store the records of a queue's done tasks, and return whether all could be compared.

    The tasks that a branch has gained or lost get a command, and are appended to `changed`.
    """
    if repository is None:
        return False
    heads = _load_heads(peer, queue)
    try:
        has_grown = all(open_branch(name).contains(head) for name, head in heads.items())
    except StrandedError:
        has_grown = False
    members = peer.home[TaskStore].list_by_queue(queue.id, include_archived=not has_grown)
    heads = heads if has_grown else {}
    is_complete = True
    for tasks in split_by_target(peer, _select_done(peer, members)):
        try:
            branch = open_branch(load_merge_record(peer, tasks[0]).branch)
        except StrandedError:  # A task that was merged into a deleted branch stays merged.
            continue
        head = heads[branch.name] = branch.head
        if branch.is_remote and (row := peer.home[PullRequestStore].find_by_task(tasks[0].id)):
            # On an unknown host, only the user's next fetch reveals the merge.
            head = repository.git.resolve_commit(f"refs/remotes/{row.remote}/{row.base}") or head
        records = compare_tasks(peer, branch.repository, head, tasks)
        is_complete &= len(records) == len(tasks)
        compared = [task for task in tasks if task.id in records]
        gained = [task for task in compared if records[task.id].has_arrived and not task.is_merged]
        # A task that was merged into the working tree cannot be missed in any commit yet.
        lost = [
            task
            for task in compared
            if task.is_merged and load_merge_record(peer, task).has_arrived
            if not records[task.id].has_arrived
        ]
        stage_merged(peer, queue, gained, repository)
        stage_merged(peer, queue, lost, repository, is_merged=False)
        changed += gained + lost
        for task in compared:
            store_merge_record(peer, task, records[task.id])
    if is_complete:
        _store_heads(peer, queue, heads)
    return is_complete


def _report_stranded_tasks(
    peer: LocalPeer, queue: MergeQueue, open_branch: Callable[[str], UserBranch]
) -> None:
    """Keep a problem open while a queue's done tasks lack their branch, repository or commits."""
    unmerged = _select_done(peer, list_unmerged_tasks(peer, queue))
    text = ""
    remedy = ""
    for tasks in split_by_target(peer, unmerged):
        error = _find_obstacle(peer, tasks, open_branch)
        for task in tasks:
            record = load_merge_record(peer, task)
            store_merge_record(peer, task, record._replace(is_stranded=error is not None))
        if error:
            count = format_count(len(tasks), "task")
            text = f"cannot merge {count} into {describe_target(peer, tasks[0])}: {error.problem}"
            remedy = error.remedy or "run `peer task merge`"
    now_ms = peer.clock.wall_ms()
    with peer.home.transaction(durable=False):
        if text:
            peer.home.problems.open_or_update(
                "stranded_tasks", "warn", text, remedy, now_ms, queue.id
            )
        else:
            peer.home.problems.resolve("stranded_tasks", now_ms, queue.id)


def _find_obstacle(
    peer: LocalPeer, tasks: Sequence[Task], open_branch: Callable[[str], UserBranch]
) -> SomaError | None:
    task = tasks[-1]
    try:
        branch = open_branch(load_merge_record(peer, task).branch)
        read_commit(branch.mirror, task, task.code.landed[-1])
    except SomaError as error:
        # Another coordinator's commits may still be on their way.
        if isinstance(error, StrandedError) or task.is_coordinated_here:
            return error
    return None


def _describe_head(
    peer: LocalPeer, queue: MergeQueue, tasks: Sequence[Task], repository: UserRepository | None
) -> MergeQueueState:
    """Return a queue at the user's latest commit, from which a takeover of other tasks starts."""
    submitted = peer.home[MergeQueueStore].find_submitted_state(queue.id) or queue.state
    if queue.state.partition:  # It does not follow the user's commits.
        return submitted
    ids = {task.id for task in tasks}
    others = [task for task in list_unmerged_tasks(peer, queue) if task.id not in ids]
    if not (others or queue.coordinator or any(task.is_merged for task in tasks)):
        return submitted  # No task is left that could move.
    try:
        name = next((get_target(peer, task) for task in others), "")
        branch = UserBranch(peer, queue, name, repository=repository)
    except StrandedError:
        return submitted
    branch.copy_head_to_mirror()
    branch.mirror.keep_commits(queue.id, branch.head)
    config = queue.state.config
    with suppress(UsageError):  # The next submission reports a mistake in `.peer.toml`.
        config = read_repository_config(branch.repository.git, branch.head)
    with suppress(UsageError):  # It also reports damaged content.
        submitted = replace(submitted, clone=branch.clone)
    head = branch.head
    return replace(submitted, root=head, tip=head, revision=0, baseline="pending", config=config)
