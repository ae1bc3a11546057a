"""Merge finished tasks into the user's branch.

`merge_tasks` takes each branch through three steps, of which only the last changes anything:

1. Replay each task's commits onto the user's branch in the mirror, where no hook, filter or merge
   driver exists, compare the result with what the user has reviewed, and run the checks on it.
2. Create the same trees as commits of the user, with new messages.
3. Fast-forward the branch, then tell the coordinators.

The fast-forward is the point of no return. The merge state follows git, so an interrupted merge is
completed by `refresh_queues`, like a merge by hand.

Tasks that continue uncommitted changes are replayed onto the working tree instead, and only its
files change. Repeating such a merge after an interruption changes them no further.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, suppress
from functools import cache
from typing import NamedTuple

from peer.coding.code.git.patches import escape_bytes
from peer.coding.code.merging.commit_message import (
    is_reworded,
    prepare_commits,
)
from peer.coding.code.merging.errors import (
    MergeError,
    QueueFailure,
    build_review_error,
    collect_failure,
)
from peer.coding.code.merging.gate import require_acceptance
from peer.coding.code.merging.hidden_content import has_image_name
from peer.coding.code.merging.message_hook import verify_change
from peer.coding.code.merging.outcome import MergeOutcome, Publication
from peer.coding.code.merging.recheck import Replay, check_replay
from peer.coding.code.merging.refresh import record_merge, refresh_queues, stage_merged
from peer.coding.code.merging.search_paths import exclude_changed_programs
from peer.coding.code.merging.unmerged import (
    BranchGroup,
    Log,
    TaskCommit,
    UserBranch,
    group_by_branch,
    list_tasks_elsewhere,
    list_unmerged_tasks,
    open_staging,
    read_commit,
    select_queues,
    split_by_target,
)
from peer.coding.tasks.dispatch.assign import sync_tasks
from peer.coding.tasks.git.command import GitError
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.git.read_only import ChangeRefusedError, check_read_only_paths
from peer.coding.tasks.git.working_tree import update_working_tree
from peer.coding.tasks.lifecycle.evidence import (
    list_changed_tests,
    list_check_omissions,
)
from peer.coding.tasks.lifecycle.merge_records import (
    get_target,
    is_for_pull_request,
    list_user_queues,
    recall_landing,
)
from peer.coding.tasks.lifecycle.states import is_ready
from peer.coding.tasks.policy.user_review import (
    ReviewedCommits,
    find_cancellation,
    find_missing_review,
    load_reviewed_commits,
)
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.engines.omissions import Omission
from peer.home import lock
from peer.home.caller import require_user
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import SomaError, UsageError

_MERGE_LOCK = "merge.lock"  # Held during the checks, which can take minutes.


class Delivery(NamedTuple):
    """The replay of a branch, with its new head or "" and any pull request."""

    replay: Replay
    head: str
    publication: Publication | None = None


def lock_merges(peer: LocalPeer, log: Log) -> AbstractContextManager[object]:
    """Wait until no other process merges or publishes tasks, and keep them out."""
    assert peer.folder is not None
    return lock.wait_for_lock(peer.folder, _MERGE_LOCK, lambda: log("waiting for another merge"))


def merge_tasks(
    peer: LocalPeer,
    ids: Sequence[str],
    *,
    into: str = "",
    recheck: bool = True,
    reviewed: ReviewedCommits | None = None,
    verify: bool = True,
    log: Log = lambda line: None,
) -> MergeOutcome:
    """Replay done tasks onto the branches from which they were submitted.

    A branch gets all its tasks or none, and its failure stops no other branch. The outcome lists
    the failures, except that a single one is raised if no task was merged.

    Args:
        peer: The local peer.
        ids: Task IDs or prefixes, or none for the default of `select_tasks`.
        into: The branch to merge into instead.
        recheck: Whether to repeat the checks of other coordinators, if this machine can run them.
        reviewed: The commits that the caller has shown of every task to merge. By default, the
            records of `user_review` apply.
        verify: Whether to run the `pre-commit` and `commit-msg` hooks.
        log: Receives progress messages.

    Raises:
        MergeError: A task conflicts, fails a check, would overwrite a file or needs a review.
        UsageError: A task is not ready, or its repository is unusable.
        HumanNeededError: The caller is an agent, or the checks cannot run on this machine.
    """
    require_user(peer.caller, "merge tasks")
    with lock_merges(peer, log):
        refresh_queues(peer)
        tasks, skipped = select_tasks(peer, ids, into)
        landed = [task for task in tasks if task.code.landed]
        for task in () if into else landed:
            if peer.home[MergeQueueStore].get(task.code.queue).state.pull_request:
                raise UsageError(
                    f"task {task.id[:8]} belongs to a pull request, not to a branch of yours",
                    "add `--pr` to publish it, or `--into BRANCH` to merge it here",
                )
        if reviewed is not None and reviewed.keys() != {task.id for task in landed}:
            raise build_review_error("the tasks have changed since you reviewed them")
        failures: list[QueueFailure] = []
        deliveries = []
        groups = group_by_branch(peer, landed, into, failures)
        # A working tree goes first, because a commit would move the branch under it.
        for group in sorted(groups, key=lambda group: not group[0][0].is_uncommitted):
            branch = group[0][0]
            members = [task for _, queued in group for task in queued]
            with collect_failure(failures, members, f"{branch.name} in {branch.repository.path}"):
                if cancellation := find_cancellation(peer, members):
                    raise build_review_error(cancellation)
                if reviewed is None:
                    _require_review(peer, branch, members, landed, is_all=not ids)
                _check_snapshots(group)
                shown = reviewed or load_reviewed_commits(peer)
                replay, head = replay_tasks(peer, group, shown, log, recheck=recheck), ""
                if replay.commits:
                    replay = verify_change(peer, replay, log, verify=verify)
                    head = _deliver_replay(peer, replay, log, verify=verify)
                    deliveries.append(Delivery(replay, head))
                for view, queued in group:
                    with suppress(OSError, SomaError):  # The next refresh records the merge.
                        record_merge(peer, view, queued, head or view.head)
        _record_unchanged(peer, tasks)
        refresh_queues(peer)
    outcome = build_outcome(peer, deliveries, skipped, failures)
    if len(failures) == 1 and not outcome.merged:
        raise failures[0].error
    return outcome


def _require_review(
    peer: LocalPeer,
    branch: UserBranch,
    tasks: Sequence[Task],
    selected: Sequence[Task],
    *,
    is_all: bool,
) -> None:
    """Raise MergeError if a branch's share of the `selected` tasks needs another diff."""
    # A task that has left the reviewed diff matters only if it may belong to the same branch.
    elsewhere = {task.id for task in selected} | {
        task.id
        for queue in list_user_queues(peer)
        if queue.state.repository != branch.queue.state.repository
        for task in list_unmerged_tasks(peer, queue)
    }
    if problem := find_missing_review(peer, tasks, is_all=is_all, elsewhere=elsewhere):
        raise build_review_error(problem)


def _record_unchanged(peer: LocalPeer, tasks: Sequence[Task]) -> None:
    """Let the coordinators delete the working directories of the tasks that have no commits."""
    for members in split_by_target(peer, [task for task in tasks if not task.code.landed]):
        with suppress(SomaError):
            stage_merged(peer, peer.home[MergeQueueStore].get(members[0].code.queue), members)
            sync_tasks(peer, members)


def build_outcome(
    peer: LocalPeer,
    deliveries: Sequence[Delivery],
    skipped: Sequence[Task],
    failures: Sequence[QueueFailure],
) -> MergeOutcome:
    """Summarize the deliveries of one command, and the tasks that it has left out."""
    replays = [delivery.replay for delivery in deliveries]
    heads = [delivery.head for delivery in deliveries if delivery.head]
    targets = [replay.branch for replay in replays]
    moved = [branch for branch in targets if not (branch.is_remote or branch.is_uncommitted)]
    coordinators = {address for replay in replays for address in replay.checked_by}
    tasks = {step.task.id: step.task for replay in replays for step in replay.commits}
    tests = {path for task in tasks.values() for path in list_changed_tests(task)}
    paths = {
        path
        for replay in replays
        for _, parent, commit in replay.commits
        for path in replay.branch.mirror.list_changed_files(parent, commit)
    }
    publications = tuple(filter(None, (delivery.publication for delivery in deliveries)))
    published = {task_id for publication in publications for task_id in publication.tasks}
    omissions = [omission for replay in replays for omission in replay.omissions]
    omissions += list_check_omissions(tasks.values())
    for task in tasks.values():
        if omitted := task.result_metadata.omitted:
            reason = f"written in task {task.id[:8]}, but ignored or excluded"
            omissions.append(Omission("file", omitted, reason))
    return MergeOutcome(
        merged=tuple(task_id for task_id in tasks if task_id not in published),
        commit=heads[-1] if heads else None,
        branches=tuple(f"{branch.name} in {branch.repository.path}" for branch in moved),
        pull_requests=publications,
        skipped=tuple(task.id for task in skipped),
        checked_by=tuple(sorted(map(peer.short_name, coordinators))),
        working_trees=tuple(branch.repository.path for branch in targets if branch.is_uncommitted),
        is_failing=any(replay.is_failing for replay in replays),
        failures=tuple(failures),
        changed_tests=tuple(sorted(tests)),
        omissions=tuple(dict.fromkeys(omissions)),
        images=tuple(sorted(map(escape_bytes, filter(has_image_name, paths)))),
    )


def _check_snapshots(group: BranchGroup) -> None:
    """Raise MergeError if tasks would be merged without the changes from which they started."""
    for branch, tasks in group:
        short_id = tasks[0].id[:8]
        if branch.has_lost_snapshot():
            raise MergeError(
                f"task {short_id} builds on uncommitted changes that {branch.name} no longer has, "
                f"so the branch is unchanged; restore them, or run `peer task rebase {short_id}`"
            )


def _deliver_replay(peer: LocalPeer, replay: Replay, log: Log, *, verify: bool) -> str:
    """Change the user's branch and return its new head, or change only the files and return ""."""
    branch, last, head = replay.branch, replay.commits[-1].commit, ""
    if not branch.is_uncommitted:
        changes = prepare_commits(peer, branch, replay.commits, log, verify=verify)
        head = branch.repository.create_user_commits(branch.head, changes)
    if branch.read_position() != (branch.head, branch.worktree):
        raise MergeError(f"{branch.name} changed during the merge; run `peer task merge` again")
    if branch.worktree:
        exclude_changed_programs(branch.worktree, branch.mirror.git, branch.base, last)
    if head:
        _fast_forward(branch, head)
    else:
        _check_overwrites(branch, last)  # An ignored file may have appeared during the checks.
        update_working_tree(branch.repository, branch.mirror, branch.base, last)
    return head


def select_tasks(
    peer: LocalPeer,
    ids: Sequence[str],
    into: str = "",
    among: Sequence[Task] | None = None,
    *,
    everywhere: bool = False,
) -> tuple[list[Task], list[Task]]:
    """Return the tasks to merge, and the done tasks that have to wait for a predecessor.

    Without `ids`, the candidates are `among`, or else the tasks that are not for a pull request.
    Those from `list_tasks_elsewhere` count only with `everywhere`. A handoff is never selected.

    Raises:
        UsageError: A task that `ids` names, or one of its predecessors, cannot be merged yet.
    """
    requested = [recall_landing(peer.home[TaskStore].get(prefix)) for prefix in ids]
    for task in requested:
        if task.is_foreign or task.code.queue is None:
            raise UsageError(
                f"task {task.id[:8]} did not work in a repository of yours; see its result with "
                f"`peer task show {task.id[:8]}`"
            )
    queues = select_queues(peer, requested, into)
    if among is None:
        among = [
            task
            for queue in queues
            for task in map(recall_landing, list_unmerged_tasks(peer, queue))
            if is_ready(task) and not is_for_pull_request(peer, task)
        ]
    if not (ids or everywhere):
        excluded = {task.id for task in list_tasks_elsewhere(peer)}
        among = [task for task in among if task.id not in excluded]
    selected: dict[str, Task] = {}
    skipped = []
    for task in requested or among:
        required = list_unmerged_predecessors(peer, task)
        handoffs = [other.id[:8] for other in (task, *required) if other.origin.is_handoff]
        if handoffs and ids:
            raise UsageError(
                f"task {handoffs[0]} is a handoff, whose work returns as uncommitted changes",
                f"run `peer handoff back {handoffs[0]}`",
            )
        if handoffs:
            if not task.origin.is_handoff:
                skipped.append(task)
            continue
        blocker = next((other for other in required if not is_ready(other)), None)
        if blocker is None:
            selected |= {other.id: other for other in required}
        elif ids:
            subject = "it" if blocker.id == task.id else task.id[:8]
            raise UsageError(
                f"task {blocker.id[:8]} is not done, so {subject} cannot be merged; see "
                f"`peer task show {blocker.id[:8]}`"
            )
        else:
            skipped.append(task)
    return sorted(selected.values(), key=lambda task: task.row_id), skipped


def list_unmerged_predecessors(peer: LocalPeer, task: Task) -> list[Task]:
    """Return those among a task and all that it depends on that its branch may lack."""
    visited = {task.id: task}
    pending = [task]
    while pending:
        for dependency in peer.home[TaskStore].list_dependencies(pending.pop()):
            if dependency.id not in visited:
                visited[dependency.id] = recall_landing(dependency)
                pending.append(dependency)
    return [
        other
        for other in visited.values()
        if not task.is_merged and other.code.queue
        if not other.is_merged
        or (
            other.code.queue == task.code.queue
            and get_target(peer, other) != get_target(peer, task)
        )
    ]


def replay_tasks(
    peer: LocalPeer, group: BranchGroup, reviewed: ReviewedCommits, log: Log, *, recheck: bool
) -> Replay:
    """Apply the missing commits of some tasks to the user's commit, and check the result."""
    branch = group[0][0]
    originals = [step for view, tasks in group for step in view.list_missing_commits(tasks)]
    commits = branch.replay_commits(originals)
    _check_undone_changes(peer, branch, originals, commits)
    if not commits:
        return Replay(branch, commits)
    if not branch.is_uncommitted:
        branch.repository.require_identity()  # The checks can take minutes.
    _check_reviewed(branch, commits[-1].commit, originals, reviewed)
    check_paths(branch, commits)
    tasks = list(dict.fromkeys(step.task for step in commits))
    is_derived = len(tasks) > 1 or commits != originals
    require_acceptance(peer, tasks, commits if is_derived else (), repository=branch.repository)
    replay = check_replay(peer, branch, commits, originals, log, recheck=recheck)
    require_acceptance(peer, replay.downgraded)
    return replay


def _check_undone_changes(
    peer: LocalPeer,
    branch: UserBranch,
    originals: Sequence[TaskCommit],
    commits: Sequence[TaskCommit],
) -> None:
    """Raise MergeError if a task takes back an earlier task's change of a file, but goes first.

    That part of the task would change nothing now, and would be lost when the other is merged.
    """
    list_paths = cache(branch.mirror.list_changed_files)
    selected_ids = {step.task.id for step in originals}
    replays = {branch.originals[step.commit]: (step.parent, step.commit) for step in commits}
    for task, parent, commit in originals:
        code = task.code
        revision = code.first_revision if commit == code.landed[0] else code.last_revision
        unmerged = list_unmerged_tasks(peer, peer.home[MergeQueueStore].get(code.queue))
        for other in map(recall_landing, unmerged):
            is_earlier = other.code.landed and other.code.first_revision < revision
            if other.id in selected_ids or not is_earlier or get_target(peer, other) != branch.name:
                continue
            applied = list_paths(*replays[commit]) if commit in replays else ()
            void = set(list_paths(parent, commit)).difference(applied)
            for name in other.code.landed if void else ():
                if paths := void.intersection(list_paths(f"{name}^", name)):
                    raise MergeError(
                        f"task {task.id[:8]} undoes the change of {other.id[:8]} in "
                        f"{format_paths(paths)}, so the branch is unchanged",
                        f"run `peer task merge {other.id[:8]} {task.id[:8]}`, or cancel the first",
                    )


def _check_reviewed(
    branch: UserBranch, tip: str, originals: Sequence[TaskCommit], reviewed: ReviewedCommits
) -> None:
    """Raise MergeError unless the reviewed commits would give the same files and messages."""
    tasks = list(dict.fromkeys(step.task for step in originals))
    changed = [
        task for task in tasks if tuple(reviewed.get(task.id, task.code.landed)) != task.code.landed
    ]
    if not changed:
        return
    with suppress(SomaError):  # A conflict or a missing commit counts as a difference.
        expected: list[TaskCommit] = []
        for step in originals:
            task = step.task
            if task not in changed:
                expected.append(step)
            elif all(earlier.task != task for earlier in expected):
                expected += [read_commit(branch.mirror, task, name) for name in reviewed[task.id]]
        replayed = branch.replay_commits(expected)
        is_same = replayed and not branch.mirror.list_changed_files(replayed[-1].commit, tip)
        if is_same and not any(is_reworded(branch, task, reviewed[task.id]) for task in changed):
            return
    names = " or ".join(task.id[:8] for task in changed)
    problem = f"task {names} has changed since you reviewed it"
    raise build_review_error(problem, changed if branch.is_remote else ())


def _check_overwrites(branch: UserBranch, tip: str) -> None:
    changed = branch.mirror.list_changed_files(branch.base, tip)
    endangered = branch.repository.list_endangered_paths(
        changed, is_checked_out=branch.worktree is not None and not branch.is_uncommitted
    )
    if endangered:
        raise MergeError(
            f"the merge would overwrite uncommitted or ignored files: {format_paths(endangered)}; "
            "commit or move them first"
        )


def check_paths(branch: UserBranch, commits: Sequence[TaskCommit]) -> None:
    """Raise MergeError if the commits would overwrite the user's files or bypass a git filter."""
    if not branch.is_remote:
        _check_overwrites(branch, commits[-1].commit)
    with open_staging(branch.repository, branch.mirror) as staging:
        for task, parent, commit in commits:
            try:
                check_read_only_paths(staging, parent, commit, [branch.head], branch.repository)
            except ChangeRefusedError as error:
                short_id = task.id[:8]
                raise MergeError(
                    f"task {short_id} cannot be merged ({error}); send it back with `peer task "
                    f"reject {short_id} REASON`"
                ) from error


def _fast_forward(branch: UserBranch, commit: str) -> None:
    repository = branch.repository
    if branch.worktree is None:
        # Unlike `update-ref`, a fetch refuses a branch that is being rebased or bisected.
        try:
            repository.git.fetch(repository.git_directory, f"{commit}:refs/heads/{branch.name}")
        except GitError as error:
            raise MergeError(
                f"{branch.name} cannot be moved ({error})",
                "finish any rebase; run `git worktree repair` in a worktree that you have moved, "
                "or `git worktree prune` after deleting one",
            ) from error
    else:
        repository.fast_forward(commit)
