"""Return a pull request's task to its agent, and end its tasks when the forge has decided.

A queue's root is always a commit of the base branch, so a push to the pull request cannot
change a task's `.peer.toml`. If the branch has other files than the queue, or conflicts with its
base, the whole pull request becomes the saved work of the returned task, in a queue of its own. The
agent then finds the branch's files, with the conflicts that `git merge` would report.

Another coordinator gets that work in a new term, as after a move, so its standbys get it too.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from peer.extensions.code.merging.unmerged import list_unmerged_tasks
from peer.extensions.engines.git.command import Git
from peer.extensions.forge.pull_requests.remote_base import fetch_branch
from peer.extensions.forge.pull_requests.state import has_unpublished_work
from peer.extensions.forge.storage.pull_requests import PullRequestRow, PullRequestStore
from peer.extensions.tasks.dispatch.assign import sync_tasks
from peer.extensions.tasks.git.merge_trees import merge_trees
from peer.extensions.tasks.git.mirror import TaskMirror
from peer.extensions.tasks.git.read_only import check_read_only_paths
from peer.extensions.tasks.lifecycle import merge_state, transitions
from peer.extensions.tasks.lifecycle.merge_records import MergeRecord, store_merge_record
from peer.extensions.tasks.lifecycle.states import is_ready
from peer.extensions.tasks.replication.takeover import resubmit_tasks
from peer.extensions.tasks.repository.locations import locate_repository
from peer.extensions.tasks.repository.repositories import prepare_submission, require_mirror
from peer.extensions.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.submission.commands import stage_command
from peer.extensions.tasks.transfer.artifacts import unpack_queue, unpack_received
from peer.extensions.tasks.transfer.commit_transfer import lock_transfers, open_staging
from peer.extensions.tasks.transfer.submissions import store_own_queue
from peer.extensions.tasks.wire.task_records import MergeQueueState, TaskCode
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace


class _Restart(NamedTuple):
    """The state from which the work on a pull request continues.

    Attributes:
        members: Its tasks with commits, as they were when this was computed.
        queue: Its own merge queue.
        head: The latest commit of its branch.
        saved: All its changes, as a child of a commit of the base branch.
    """

    members: list[Task]
    queue: MergeQueueState
    head: str
    saved: str


def return_task(
    peer: LocalPeer,
    task: Task,
    text: str,
    data: dict[str, Any] | None = None,
    *,
    in_transaction: Callable[[], object] = lambda: None,
) -> Task:
    """Reject a result, so that its agent continues from the head of its pull request, if any.

    Args:
        peer: The local peer, which is the submitter.
        task: The task.
        text: The reason, which the agent receives.
        data: Further arguments of the command `reject`.
        in_transaction: Called in the transaction that returns the task.

    Returns:
        The returned task. It is another one if that has taken over this task's commits.

    Raises:
        UsageError: The task has no result, or other tasks keep it from following its branch.
        SomaError: The remote cannot be read, or the branch changes a path that is read-only.
    """
    store = peer.home[TaskStore]
    task = store.get(task.id)
    row = peer.home[PullRequestStore].find_by_task(task.id)
    restart = None
    members = []
    if row and row.is_active and row.head and is_ready(task) and not task.is_merged:
        tasks = [unpack_received(peer, store.get(id)) for id in row.tasks if store.exists(id)]
        members = [other for other in tasks if other.code.landed or other.code.saved]
        members = [other for other in members if other.state != "cancelled"]
    if row and members:
        task = next((other for other in members if other.id == task.id), members[-1])
        restart = _prepare_restart(peer, row, task, members)
    with peer.home.transaction():
        if row and restart:
            _apply_restart(peer, row, task, restart)
        stage_command(peer, store.get(task.id), "reject", text, data)
        in_transaction()
    sync_tasks(peer, [task, *members])
    return store.get(task.id)


def has_conflict(peer: LocalPeer, row: PullRequestRow) -> bool:
    """Fetch a pull request's branch and its base, and return whether they conflict.

    Raises:
        SomaError: The remote cannot be read.
    """
    store = peer.home[TaskStore]
    task = store.get(next(filter(store.exists, row.tasks)))
    queue = unpack_queue(peer, peer.home[MergeQueueStore].get(task.code.queue))
    repository = locate_repository(peer, queue)
    mirror = require_mirror(peer, queue)
    base = fetch_branch(peer, repository, row.remote, row.base)
    head = fetch_branch(peer, repository, row.push_remote, row.branch)
    for commit in (base, head):
        mirror.fetch_from_user(repository, commit)
    return bool(merge_trees(mirror, mirror.git.run("merge-base", base, head), base, head).conflicts)


def record_merged(peer: LocalPeer, tasks: Sequence[Task]) -> None:
    """Count tasks as merged because their pull request is, and stop any further work on them."""
    with peer.home.transaction():
        for task in _reload_unmerged(peer, tasks):
            stage_command(peer, task, "merged", data={"final": True})
    sync_tasks(peer, tasks)


def record_closed(peer: LocalPeer, tasks: Sequence[Task], reason: str) -> None:
    """Cancel the tasks of a pull request that was closed. A retry continues from their work."""
    with peer.home.transaction():
        for task in reversed(_reload_unmerged(peer, tasks)):  # Dependents go first.
            if task.state == "submitted" or transitions.is_allowed(task, "cancelled"):
                stage_command(peer, task, "cancel", reason)
    sync_tasks(peer, tasks)


def _reload_unmerged(peer: LocalPeer, tasks: Sequence[Task]) -> list[Task]:
    current = [
        peer.home[TaskStore].get_by_row_id(id) for id in sorted(task.row_id for task in tasks)
    ]
    return [
        task
        for task in current
        if not (task.is_merged or task.state == "cancelled" or task.pending_action == "cancel")
    ]


def _prepare_restart(
    peer: LocalPeer, row: PullRequestRow, task: Task, members: list[Task]
) -> _Restart | None:
    """Fetch a pull request's branches, and return None if its task continues where it is."""
    queue = unpack_queue(peer, peer.home[MergeQueueStore].get(task.code.queue))
    repository = locate_repository(peer, queue)
    mirror = require_mirror(peer, queue)
    git = mirror.git
    base = fetch_branch(peer, repository, row.remote, row.base)
    head = fetch_branch(peer, repository, row.push_remote, row.branch)
    for commit in (base, head):
        mirror.fetch_from_user(repository, commit)
    parent = git.run("merge-base", base, head)
    tree = git.resolve_tree(head)
    if any(has_unpublished_work(peer, member) for member in members):
        mirror.fetch_from_user(repository, row.head)
        start, work = _replay_work(mirror, queue, members, git.run("merge-base", base, row.head))
        tree = merge_trees(mirror, row.work, head, work, attributes_from=base).tree
        parent = _select_newer(git, parent, start)
    has_conflict = bool(merge_trees(mirror, parent, base, tree).conflicts)
    if not has_conflict and tree == git.resolve_tree(queue.state.tip):
        return None
    if blocker := _find_blocker(peer, queue, members):
        if not has_conflict and head == row.head:
            return None
        raise UsageError(
            f"task {task.id[:8]} cannot follow its branch while {blocker.id[:8]} builds on it",
            f"merge or cancel that task first, or correct the branch {row.branch} by hand",
        )
    with lock_transfers(peer), open_staging(peer, mirror, mirror.read_rules()) as staging:
        check_read_only_paths(staging, parent, tree, [base], repository)
    saved = git.create_commit(tree, [parent], peer.address, "Save the work of a pull request")
    mirror.keep_commits(task.id, saved, head)
    state = prepare_submission(
        peer,
        repository.path,
        queue.coordinator,
        branch=row.base,
        repository_id=queue.state.repository,
        pull_request=queue.state.pull_request or task.id,
        commit=base if has_conflict else parent,  # A newer base would cost a merge commit.
    )
    return _Restart(members, state, head, saved)


def _replay_work(
    mirror: TaskMirror, queue: MergeQueue, members: Sequence[Task], start: str
) -> tuple[str, str]:
    """Return a commit of the base branch, `start` or newer, and its tree with the tasks' work."""
    if queue.state.pull_request:
        start = _select_newer(mirror.git, start, queue.state.root)
    landed = {commit for member in members for commit in member.code.landed}
    tree = start
    for commit in mirror.git.run(
        "rev-list", "--reverse", "--topo-order", *landed, f"^{start}"
    ).split():
        if commit in landed:
            tree = merge_trees(mirror, f"{commit}^", tree, commit, attributes_from=start).tree
    return start, tree


def _select_newer(git: Git, first: str, second: str) -> str:
    return second if git.query("merge-base", first, second) == first else first


def _find_blocker(peer: LocalPeer, queue: MergeQueue, members: Sequence[Task]) -> Task | None:
    """Return a task that needs the members' commits to stay where they are, or None."""
    for member in members:
        if not is_ready(member) or member.code.queue != queue.id:
            return member
    ids = {member.id for member in members}
    for task in list_unmerged_tasks(peer, queue):
        is_over = task.state == "cancelled" or (task.state == "done" and not task.code.landed)
        is_dependent = any(
            other.id in ids for other in peer.home[TaskStore].list_dependencies(task)
        )
        if is_dependent and not is_over and task.id not in ids:
            return task
    return None


def _apply_restart(peer: LocalPeer, row: PullRequestRow, task: Task, restart: _Restart) -> None:
    """Give a task all the work of its pull request as a result in review, inside a transaction."""
    store = peer.home[TaskStore]
    current = peer.home[PullRequestStore].find(row.branch)
    is_unchanged = all(
        is_ready(latest := store.get(member.id)) and latest.code == member.code
        for member in restart.members
    )
    if not is_unchanged or current is None or current.head != row.head:
        raise SomaError(f"task {task.id[:8]} has just changed; run the command again")
    path = peer.home[MergeQueueStore].get(task.code.queue).path
    if task.is_replica:
        store_own_queue(peer, task.coordinator, restart.queue, path)
    else:
        for member in restart.members:
            merge_state.withdraw_commits(peer, member)
        merge_state.accept_submission(peer, "", restart.queue, path)
    now_ms = peer.clock.wall_ms()
    for member in restart.members:
        is_returned = member.id == task.id
        saved = restart.saved if is_returned else None
        store.set_code(member, TaskCode(queue=restart.queue.id, saved=saved))
        store.set_replica_state(store.get(member.id), "review" if is_returned else "done", now_ms)
        reason = "" if is_returned else f"its changes are now part of task {task.id[:8]}"
        options = replace(member.options, pull_request=True)
        store.update(member.row_id, options=options, reason=reason, finished_day=None)
        store_merge_record(peer, member, MergeRecord())
    if task.is_replica:
        resubmit_tasks(peer, restart.members, task.coordinator)
    published: dict[str, list[str]] = {id: [] for id in row.tasks}
    published[task.id] = [restart.saved]
    peer.home[PullRequestStore].update(row.branch, work=restart.head, tasks=published)
