"""Publish done tasks as pull requests, and add their corrections to the same requests.

1. Check the remote, the token and the branch, and replay the tasks onto the remote's base branch
   with the review, the gate and the checks of a merge. The user's own commits take no part.
2. Store the row of a new branch, so that the branch is known to be ours after a crash.
3. Push, never with force.
4. Open the pull request, unless the branch has one.

Repeating a publication that was interrupted at any point completes it.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import NamedTuple

from peer.coding.code.merging import merge
from peer.coding.code.merging.errors import (
    MergeError,
    QueueFailure,
    build_review_error,
    collect_failure,
)
from peer.coding.code.merging.merge import Delivery
from peer.coding.code.merging.message_hook import verify_change
from peer.coding.code.merging.outcome import MergeOutcome, Publication
from peer.coding.code.merging.recheck import Replay
from peer.coding.code.merging.refresh import refresh_queues
from peer.coding.code.merging.unmerged import (
    BranchGroup,
    Log,
    UserBranch,
    describe_target,
    open_task_branch,
    split_by_target,
)
from peer.coding.forge.clients.interface import Forge
from peer.coding.forge.clients.records import PullRequest
from peer.coding.forge.clients.text import escape_markup
from peer.coding.forge.pull_requests.commits import create_commits
from peer.coding.forge.pull_requests.destination import Destination
from peer.coding.forge.pull_requests.selection import (
    Selection,
    require_ready,
    select_pull_requests,
)
from peer.coding.forge.storage.forge import ForgeIssueStore, ForgeRepositoryStore
from peer.coding.forge.storage.pull_requests import PullRequestRow, PullRequestStore
from peer.coding.tasks.git.command import split_paths
from peer.coding.tasks.git.user_repository import name_branch
from peer.coding.tasks.lifecycle.evidence import (
    derive_evidence,
    list_check_omissions,
    summarize_evidence,
)
from peer.coding.tasks.lifecycle.merge_records import get_target, recall_landing
from peer.coding.tasks.lifecycle.states import is_ready
from peer.coding.tasks.policy.blockers import find_work_blocker
from peer.coding.tasks.policy.user_review import (
    ReviewedCommits,
    find_cancellation,
    find_missing_review,
    load_reviewed_commits,
    record_command,
)
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.home.caller import require_user
from peer.home.local_peer import LocalPeer
from peer.home.text import format_count
from soma_protocol.errors import HumanNeededError, UsageError

_MAX_TITLE_CHARS = 200
_MAX_SKIPPED_CHARS = 2_000
_MAX_BODY_CHARS = 60_000


class _Options(NamedTuple):
    """The arguments of `publish_tasks` that apply to every pull request."""

    forge: Forge | None
    into: str
    recheck: bool
    reviewed: ReviewedCommits
    verify: bool
    log: Log
    is_automatic: bool


def publish_tasks(
    peer: LocalPeer,
    ids: Sequence[str],
    *,
    forge: Forge | None = None,
    into: str = "",
    recheck: bool = True,
    reviewed: ReviewedCommits | None = None,
    verify: bool = True,
    log: Log = lambda line: None,
    is_automatic: bool = False,
) -> MergeOutcome:
    """Open or update the pull requests of done tasks.

    The outcome lists the failures, except that a single one is raised if nothing was published.

    Args:
        peer: The local peer.
        ids: Task IDs or prefixes, to which the predecessors are added. Empty selects all tasks.
        forge: The forge of the tasks' repository, if the caller has opened it.
        into: The remote's branch that is the base of new pull requests, instead of the tasks' own.
        recheck: Whether to repeat the checks of other coordinators, if this machine can run them.
        reviewed: The commits that the caller has shown of every task, as for `merge_tasks`.
        verify: Whether to run the `pre-commit` and `commit-msg` hooks.
        log: Receives progress messages.
        is_automatic: Whether a poll is the caller, and not a command of the user.

    Raises:
        MergeError: A task conflicts, fails a check or needs a review.
        HumanNeededError: A finding needs acceptance, the peer is halted, or the caller is an agent.
        SomaError: A task is not ready, or the remote or the forge has failed.
    """
    require_user(peer.caller, "publish tasks")
    _require_not_halted(peer)
    failures: list[QueueFailure] = []
    deliveries = []
    with merge.lock_merges(peer, log):
        refresh_queues(peer)
        selections, skipped = select_pull_requests(peer, ids)
        selected_ids = {task.id for _, tasks in selections for task in tasks}
        if reviewed is not None and reviewed.keys() != selected_ids:
            raise build_review_error("the tasks have changed since you reviewed them")
        commits = load_reviewed_commits(peer) if reviewed is None else reviewed
        options = _Options(forge, into, recheck, commits, verify, log, is_automatic)
        for selection in selections:
            row, tasks = selection
            with collect_failure(failures, tasks, describe_target(peer, tasks[0], into)):
                require_ready(tasks)
                if cancellation := find_cancellation(peer, tasks):
                    raise build_review_error(cancellation, tasks)
                is_all = not (ids or row or tasks[0].options.pull_request)
                problem = find_missing_review(peer, tasks, is_all=is_all, elsewhere=selected_ids)
                if problem and reviewed is None:
                    raise build_review_error(problem, tasks)
                deliveries.append(_publish(peer, selection, options))
    if len(failures) == 1 and not deliveries:
        raise failures[0].error
    return merge.build_outcome(peer, deliveries, skipped, failures)


def _publish(peer: LocalPeer, selection: Selection, options: _Options) -> Delivery:
    tasks = selection.tasks
    for task in () if selection.row else tasks:
        if task.options.uncommitted and open_task_branch(peer, task).is_uncommitted:
            raise _build_snapshot_error(task, "your uncommitted changes")
    options.log("reading the remote")
    destination = Destination(peer, tasks[0], selection.row, options.into, options.forge)
    if options.is_automatic and destination.forge:
        _require_same_audience(destination.forge, tasks)
    row = selection.row or destination.create_row(_choose_branch_name(peer, tasks[0]))
    head = destination.fetch_head(row)
    request = destination.find_pull_request(row)
    if request and selection.row:
        _record_request(peer, row, request)
    if request and request.state != "open":
        raise UsageError(
            f"{request.url} is {request.state}, so nothing was pushed",
            "reopen it, or submit further changes as a new task",
        )
    group = _open_base(peer, tasks, destination, head)
    replay = merge.replay_tasks(peer, group, options.reviewed, options.log, recheck=options.recheck)
    if not replay.commits:
        raise MergeError(
            f"task {tasks[0].id[:8]} changes nothing on {replay.branch.label}",
            f"pull that branch, or run `peer task cancel {tasks[0].id[:8]}`",
        )
    replay = verify_change(peer, replay, options.log, verify=options.verify)
    commit = create_commits(
        peer, replay, row, head, verify=options.verify, token=destination.token, log=options.log
    )
    _require_unchanged(peer, tasks)
    _require_not_halted(peer)
    if not head:
        _record_push(peer, destination, row, tasks, replay, commit)
    if commit != head:
        options.log(f"pushing {row.branch}")
        destination.push(row, commit)
    _record_push(peer, destination, row, tasks, replay, commit)
    is_new = request is None and destination.forge is not None
    request = request or _open_request(peer, destination, row, replay, commit)
    _record_request(peer, row, request)
    with peer.home.transaction(durable=False):
        for task in tasks:  # The user's command may have succeeded where a poll had failed.
            peer.home.problems.resolve("publication", peer.clock.wall_ms(), task.id[:8])
    publication = Publication(
        tasks=tuple(dict.fromkeys(step.task.id for step in replay.commits)),
        url=request.url if request else None,
        remote=destination.base.remote,
        branch=row.branch,
        base=replay.branch.label,
        is_new=is_new,
        is_changed=commit != head,
        omitted_commits=0 if head else _count_omitted(peer, tasks[0], replay.branch),
    )
    return Delivery(replay, commit, publication)


def _require_not_halted(peer: LocalPeer) -> None:
    if blocker := find_work_blocker(peer):
        raise HumanNeededError(f"this peer cannot publish: {blocker}", "see `peer status`")


def _require_same_audience(forge: Forge, tasks: Sequence[Task]) -> None:
    """Raise HumanNeededError if work that had the team's knowledge would become public."""
    ids = [task.id[:8] for task in tasks if task.origin.forge and task.origin.forge.is_private]
    if ids and not forge.get_repository().is_private:
        raise HumanNeededError(
            f"{forge.location.url} has become public since the task started",
            f"read `peer task diff {ids[0]}`, then run `peer task merge --pr {ids[0]}`",
        )


def _require_unchanged(peer: LocalPeer, tasks: Sequence[Task]) -> None:
    """Raise UsageError if a task was cancelled or returned during the checks."""
    require_ready([recall_landing(peer.home[TaskStore].get(task.id)) for task in tasks])


def _choose_branch_name(peer: LocalPeer, task: Task) -> str:
    stem = name_branch(task.id)
    names = itertools.chain([stem], (f"{stem}-{number}" for number in itertools.count(2)))
    return next(name for name in names if peer.home[PullRequestStore].find(name) is None)


def _open_base(
    peer: LocalPeer, tasks: Sequence[Task], destination: Destination, head: str
) -> BranchGroup:
    """Open the remote's base branch, at the commit onto which the tasks are replayed."""
    git = destination.repository.git
    base = destination.base
    state = peer.home[MergeQueueStore].find_submitted_state(tasks[0].code.queue)
    assert state is not None
    previous = peer.home[PullRequestStore].find_by_task(tasks[0].id)
    has_public_root = git.query("merge-base", state.root, base.commit) == state.root
    if state.pull_request and has_public_root and (previous is None or previous.is_active):
        base = base._replace(commit=state.root)  # This is exactly what was checked and reviewed.
    elif head:
        # The branch keeps its starting point, unless the tasks were rebuilt on a later one.
        start = git.query("merge-base", base.commit, head, state.root)
        base = base._replace(commit=start or base.commit)
    group: BranchGroup = []
    for members in split_by_target(peer, tasks, base.branch):
        queue = peer.home[MergeQueueStore].get(members[0].code.queue)
        branch = UserBranch(peer, queue, remote=base)
        if not head and branch.has_lost_snapshot():
            raise _build_snapshot_error(members[0], f"changes that {branch.label} lacks")
        group.append((branch, members))
    return group


def _build_snapshot_error(task: Task, changes: str) -> MergeError:
    return MergeError(
        f"task {task.id[:8]} builds on {changes}, so nothing was pushed",
        "commit and push them first, or merge without --pr",
    )


def _count_omitted(peer: LocalPeer, task: Task, base: UserBranch) -> int:
    """Count the commits of the user's branch that the pull request does not have."""
    local = base.repository.resolve_branch(get_target(peer, task))
    if base.queue.state.pull_request or not local:
        return 0
    return int(base.repository.git.run("rev-list", "--count", f"{base.head}..{local}", "--"))


def _record_push(
    peer: LocalPeer,
    destination: Destination,
    row: PullRequestRow,
    tasks: Sequence[Task],
    replay: Replay,
    commit: str,
) -> None:
    mirror = replay.branch.mirror
    work = replay.commits[-1].commit
    if mirror.git.resolve_tree(work) == destination.repository.git.resolve_tree(commit):
        work = commit  # The remote keeps this one, even if the mirror is lost.
    else:
        mirror.keep_commits(tasks[0].id, work)
        destination.repository.git.fetch(mirror.path, work)
    location = destination.forge.location if destination.forge else None
    store = peer.home[PullRequestStore]
    with peer.home.transaction():
        if store.find(row.branch) is None:
            store.add(row)
        store.update(
            row.branch,
            repository=location.url if location else "",
            path=destination.repository.path,
            remote=destination.base.remote,
            base=destination.base.branch,
            tasks={task.id: task.code.landed for task in tasks},
            head=commit,
            work=work,
        )
        for task in tasks:
            # From now on, another coordinator can change the work only after a return.
            if task.is_replica and is_ready(peer.home[TaskStore].get(task.id)):
                record_command(peer, task, "accept")
        if location:
            path = destination.repository.path
            peer.home[ForgeRepositoryStore].register(location.url, path)


def _record_request(peer: LocalPeer, row: PullRequestRow, request: PullRequest | None) -> None:
    """Store a branch's new pull request. The poll follows it from then on, also to its end."""
    store = peer.home[PullRequestStore]
    with peer.home.transaction():
        if request is None:
            store.update(row.branch, state="pushed")
        elif not row.number:
            store.update(row.branch, number=request.number, url=request.url, state="open")


def _open_request(
    peer: LocalPeer, destination: Destination, row: PullRequestRow, replay: Replay, commit: str
) -> PullRequest | None:
    """Open a pull request that is described by its commit messages; None on an unknown host."""
    forge = destination.forge
    if forge is None:
        return None
    tasks = {step.task.id: step.task for step in replay.commits}
    layout = ("-z", "--no-show-signature", "--reverse", "--encoding=UTF-8", "--format=%B")
    own = [f"--grep={task_id}$" for task_id in tasks]
    log = destination.repository.git.run("log", *layout, *own, f"{replay.branch.head}..{commit}")
    messages = split_paths(log)
    title, _, body = "\n".join(messages).partition("\n")
    title = title[:_MAX_TITLE_CHARS]
    if len(tasks) > 1:
        title += f" (and {len(tasks) - 1} more)"
        body = "\n".join(messages)
    issues = filter(None, map(peer.home[ForgeIssueStore].find_by_task, tasks))
    links = [
        f"Closes #{issue.number}" for issue in issues if issue.repository == forge.location.url
    ]
    evidence = summarize_evidence(derive_evidence(task) for task in tasks.values())
    source = f"Opened by `peer` for {format_count(len(tasks), 'task')}{evidence}."
    # A reason can name a local path, so only the names are published.
    omissions = [*replay.omissions, *list_check_omissions(tasks.values())]
    if skipped := escape_markup(", ".join(each.subject for each in omissions)[:_MAX_SKIPPED_CHARS]):
        source += f"\n\nSkipped in whole or in part:\n\n{skipped}"
    _require_not_halted(peer)
    return forge.create_pull_request(
        title=title,
        body="\n\n".join([*links, source, escape_markup(body)[:_MAX_BODY_CHARS].strip()]),
        base_branch=destination.base.branch,
        head_branch=row.branch,
    )
