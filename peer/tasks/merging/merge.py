"""Merge finished tasks into the user's branch, and keep the branch `peer/COORDINATOR/TARGET`.

`merge_tasks` works in three steps, of which only the last changes anything that the user sees:

1. Replay each task's commits onto the user's branch in the mirror, where no hook, filter or merge
   driver exists, compare the result with what the user has reviewed, and run the checks on it.
2. Create the same trees as commits of the user, with new messages.
3. Fast-forward the branch, then tell the coordinators.

The fast-forward is the point of no return. The trailers that it adds tell any later command what
was merged, so an interrupted merge is completed by `refresh_queues`, like a merge by hand.

Tasks that continue uncommitted changes are replayed onto the working tree instead, and only its
files change. Repeating such a merge after an interruption changes them no further.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import NamedTuple

from peer.core import lock
from peer.core.caller import require_user
from peer.core.local_peer import LocalPeer
from peer.core.text import JsonModel
from peer.git.mirror import StagingRepository, open_staging_repository
from peer.git.read_only import ChangeRefusedError, check_read_only_paths, format_paths
from peer.git.rules import read_rules
from peer.git.user_repository import name_integration_branch
from peer.git.working_tree import update_working_tree
from peer.platform.temporary import open_temporary_directory
from peer.storage.tasks.merge_queues import MergeQueue
from peer.storage.tasks.rows import Task
from peer.tasks.dispatch.assign import sync_tasks
from peer.tasks.merging.commit_message import (
    DEFAULT_MESSAGE_OPTIONS,
    MessageOptions,
    create_user_commits,
)
from peer.tasks.merging.pull_requests import open_pull_request
from peer.tasks.merging.unmerged import (
    BranchGroup,
    ReplayConflictError,
    TaskCommit,
    UserBranch,
    group_by_branch,
    list_unmerged_tasks,
    list_user_queues,
    parse_trailers,
    read_commit,
)
from peer.tasks.policy import permissions
from peer.tasks.policy.user_review import (
    ReviewedCommits,
    find_missing_review,
    load_reviewed_commits,
)
from peer.tasks.submission.commands import stage_command
from peer.tasks.transfer.artifacts import unpack_queue
from peer.tasks.workspace.checks import CheckResult, run_checks
from peer.tasks.workspace.repo_config import read_repository_config
from peer.tasks.workspace.runner import CheckBlockedError
from soma_protocol import wire
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import record, replace
from soma_protocol.task_records import MergeQueueState, RepositoryConfig

_MERGE_LOCK = "merge.lock"  # Held during the checks, which can take minutes.
_BRANCH_LOCK = "user-branch.lock"

Log = Callable[[str], None]


class MergeError(SomaError):
    """The tasks cannot be merged, and nothing was changed.

    Attributes:
        check_output: The untrusted output of the check that failed, or "".
        can_rebase: Whether `peer task rebase` is a way forward.
        can_skip_recheck: Whether the reports of other coordinators could replace the checks.
    """

    check_output = ""
    can_rebase = False
    can_skip_recheck = False


class MergeBlockedError(MergeError, CheckBlockedError):
    """The tasks cannot be merged, because a necessary check cannot run on this machine."""


@record
class MergeOutcome(JsonModel):
    """The result of merging tasks.

    Attributes:
        merged: The IDs of the tasks whose commits were replayed, in that order.
        commit: The last new commit, or None if there is none.
        branches: The user's branches that were moved, each as `NAME in DIRECTORY`.
        pull_requests: The URLs of the pull requests that were opened instead.
        skipped: The IDs of the done tasks that were left out, because they depend on a task that
            is being worked on again.
        checked_by: The other coordinators whose reports of passed checks were not verified here.
        working_trees: The directories whose files were changed without a commit.
        is_failing: Whether a check fails in one of them, as it did without the tasks.
    """

    merged: tuple[str, ...]
    commit: str | None
    branches: tuple[str, ...]
    pull_requests: tuple[str, ...]
    skipped: tuple[str, ...]
    checked_by: tuple[str, ...]
    working_trees: tuple[str, ...] = ()
    is_failing: bool = False

    def describe_targets(self) -> str:
        """Name the branches and the working trees that were changed."""
        trees = [f"your uncommitted changes in {path}" for path in self.working_trees]
        warning = "; the check fails there, as it did before" if self.is_failing else ""
        return " and ".join([*self.branches, *trees]) + warning


class _Replay(NamedTuple):
    """The commits to add to one branch. They exist only in the mirror."""

    branch: UserBranch
    commits: list[TaskCommit]
    checked_by: frozenset[str] = frozenset()
    is_failing: bool = False


def merge_tasks(
    peer: LocalPeer,
    ids: Sequence[str],
    *,
    pull_request: bool = False,
    recheck: bool = True,
    reviewed: ReviewedCommits | None = None,
    messages: MessageOptions = DEFAULT_MESSAGE_OPTIONS,
    log: Log = lambda line: None,
) -> MergeOutcome:
    """Replay done tasks onto the branches from which they were submitted.

    Args:
        peer: The local peer.
        ids: Task IDs or prefixes, to which the predecessors are added. Empty selects all tasks.
        pull_request: Whether to push the commits and open a pull request instead.
        recheck: Whether to repeat the checks of other coordinators, if this machine can run them.
        reviewed: The commits that the caller has shown of every task to merge. By default, the
            records of `user_review` apply.
        messages: The user's choices for the commit messages.
        log: Receives progress messages.

    Raises:
        MergeError: A task conflicts, fails a check, would overwrite a file or needs a review.
        UsageError: A task is not ready, or its repository is unusable.
        HumanNeededError: The caller is an agent, or the checks cannot run on this machine.
    """
    require_user(peer.caller, "merge tasks")
    assert peer.folder is not None
    with lock.wait_for_lock(peer.folder, _MERGE_LOCK, lambda: log("waiting for another merge")):
        refresh_queues(peer)
        tasks, skipped = select_tasks(peer, ids)
        landed = [task for task in tasks if task.code.landed]
        if reviewed is None:
            if problem := find_missing_review(peer, landed, is_all=not ids):
                raise _build_review_error(problem)
            reviewed = load_reviewed_commits(peer)
        elif reviewed.keys() != {task.id for task in landed}:
            raise _build_review_error("the tasks have changed since you reviewed them")
        groups = group_by_branch(peer, landed)
        for group in groups:
            _check_snapshots(group, pull_request=pull_request)
        replays = [
            replay
            for group in groups
            if (replay := _replay_tasks(peer, group, reviewed, log, recheck=recheck)).commits
        ]
        heads, urls = _deliver_replays(peer, replays, messages, log, pull_request=pull_request)
        for queue_id in () if pull_request else dict.fromkeys(task.code.queue for task in tasks):
            queue = peer.home.merge_queues.get(queue_id)
            with suppress(SomaError):  # The merge is in effect, and the next refresh records it.
                _record_merged(peer, queue, [task for task in tasks if task.code.queue == queue_id])
            update_user_branch(peer, queue)
    targets = [replay.branch for replay in replays]
    moved = [branch for branch in targets if not (pull_request or branch.is_uncommitted)]
    coordinators = {address for replay in replays for address in replay.checked_by}
    return MergeOutcome(
        merged=tuple(dict.fromkeys(step.task.id for replay in replays for step in replay.commits)),
        commit=heads[-1] if heads else None,
        branches=tuple(f"{branch.name} in {branch.repository.path}" for branch in moved),
        pull_requests=tuple(urls),
        skipped=tuple(task.id for task in skipped),
        checked_by=tuple(sorted(map(peer.short_name, coordinators))),
        working_trees=tuple(branch.repository.path for branch in targets if branch.is_uncommitted),
        is_failing=any(replay.is_failing for replay in replays),
    )


def _check_snapshots(group: BranchGroup, *, pull_request: bool) -> None:
    """Raise MergeError if tasks would be merged without the changes from which they started."""
    for branch, tasks in group:
        short_id = tasks[0].id[:8]
        if pull_request and branch.is_uncommitted:
            raise MergeError(
                f"task {short_id} builds on your uncommitted changes, so nothing was pushed; "
                "commit them first, or merge without --pr"
            )
        if branch.has_lost_snapshot():
            raise MergeError(
                f"task {short_id} builds on uncommitted changes that {branch.name} no longer has, "
                f"so nothing was merged; restore them, or run `peer task rebase {short_id}`"
            )


def _deliver_replays(
    peer: LocalPeer,
    replays: Sequence[_Replay],
    messages: MessageOptions,
    log: Log,
    *,
    pull_request: bool,
) -> tuple[list[str], list[str]]:
    """Change the user's branches and files; return the new heads and the pull requests' URLs."""
    committed = [replay for replay in replays if not replay.branch.is_uncommitted]
    uncommitted = [replay for replay in replays if replay.branch.is_uncommitted]
    heads = [
        create_user_commits(peer, replay.branch, replay.commits, messages, log)
        for replay in committed
    ]
    for replay in uncommitted:
        _check_working_tree(replay, committed)
    urls = []
    for replay, head in zip(committed, heads, strict=True):
        if pull_request:
            urls.append(open_pull_request(replay.branch, head, replay.commits[-1].task.id))
        else:
            _fast_forward(replay.branch, head)
    for branch, commits, *_ in uncommitted:
        update_working_tree(branch.repository, branch.mirror, branch.base, commits[-1].commit)
    return heads, urls


def _check_working_tree(replay: _Replay, committed: Sequence[_Replay]) -> None:
    """Raise MergeError unless files can be updated after the `committed` tasks were merged."""
    branch = replay.branch
    task, _, last = replay.commits[-1]
    changed = set(branch.mirror.list_changed_files(branch.base, last))
    for other in committed:
        paths = other.branch.mirror.list_changed_files(other.branch.base, other.commits[-1].commit)
        if other.branch.worktree == branch.worktree and (shared := changed.intersection(paths)):
            ids = " ".join(dict.fromkeys(step.task.id[:8] for step in other.commits))
            raise MergeError(
                f"task {task.id[:8]} stays uncommitted, but others change {format_paths(shared)} "
                f"too, so nothing was merged; run `peer task merge {ids}` first"
            )
    _require_unmoved(branch)
    _check_overwrites(branch, last)  # An ignored file may have appeared during the checks.
    try:
        update_working_tree(branch.repository, branch.mirror, branch.base, last, dry_run=True)
    except SomaError as error:
        raise MergeError(
            f"your files cannot be updated ({error}), so nothing was merged; check them, then "
            "run `peer task merge` again"
        ) from error


def select_tasks(peer: LocalPeer, ids: Sequence[str]) -> tuple[list[Task], list[Task]]:
    """Return the tasks to merge, and the done tasks that have to wait for a predecessor.

    Raises:
        UsageError: A task that `ids` names, or one of its predecessors, cannot be merged yet.
    """
    requested = [peer.home.tasks.get(prefix) for prefix in ids]
    for task in requested:
        if task.is_foreign or task.code.queue is None:
            raise UsageError(
                f"task {task.id[:8]} did not work in a repository of yours; see its result with "
                f"`peer task show {task.id[:8]}`"
            )
    candidates = requested or [
        task
        for queue in list_user_queues(peer)
        for task in list_unmerged_tasks(peer, queue)
        if is_ready(task)
    ]
    selected: dict[str, Task] = {}
    skipped = []
    for task in candidates:
        required = _list_unmerged_predecessors(peer, task)
        blocker = next((other for other in required if not is_ready(other)), None)
        if blocker is None:
            selected |= {other.id: other for other in required}
        elif ids:
            raise UsageError(
                f"task {blocker.id[:8]} is not done, so {task.id[:8]} cannot be merged; see "
                f"`peer task show {blocker.id[:8]}`"
            )
        else:
            skipped.append(task)
    return sorted(selected.values(), key=lambda task: task.row_id), skipped


def is_ready(task: Task) -> bool:
    """Return whether a task is done, and the user has neither returned nor cancelled it since."""
    actions = {command.action for command in task.pending_commands}
    return task.state == "done" and actions.isdisjoint(("reject", "cancel"))


def _list_unmerged_predecessors(peer: LocalPeer, task: Task) -> list[Task]:
    """Return the unmerged repository tasks among a task and all that it depends on."""
    visited = {task.id: task}
    pending = [task]
    while pending:
        for dependency in peer.home.tasks.list_dependencies(pending.pop()):
            if dependency.id not in visited:
                visited[dependency.id] = dependency
                pending.append(dependency)
    return [other for other in visited.values() if other.code.queue and not other.is_merged]


def _replay_tasks(
    peer: LocalPeer, group: BranchGroup, reviewed: ReviewedCommits, log: Log, *, recheck: bool
) -> _Replay:
    """Apply the missing commits of some tasks to the user's commit, and check the result."""
    branch = group[0][0]
    originals = [step for view, tasks in group for step in view.list_missing_commits(tasks)]
    try:
        commits = branch.replay_commits(originals)
    except ReplayConflictError as error:
        conflict = MergeError(_describe_conflict(branch, error.task, error.paths, len(group)))
        conflict.can_rebase = not error.task.options.uncommitted
        raise conflict from error
    if not commits:
        return _Replay(branch, commits)
    if not branch.is_uncommitted:
        branch.repository.require_identity()  # The checks can take minutes.
    _check_reviewed(branch, commits[-1].commit, originals, reviewed)
    _check_paths(peer, branch, commits)
    try:
        if recheck:
            checked_here = [step for step in originals if not step.task.coordinator]
            with suppress(CheckBlockedError):
                return _check_results(peer, branch, commits, checked_here, log)
        return _check_results(peer, branch, commits, originals, log)
    except (MergeError, CheckBlockedError) as error:
        if not any(step.task.coordinator for step in originals):
            raise
        raise _suggest_remote_checks(peer, branch, commits, originals, error) from error


def _suggest_remote_checks(
    peer: LocalPeer,
    branch: UserBranch,
    commits: Sequence[TaskCommit],
    originals: Sequence[TaskCommit],
    cause: MergeError | CheckBlockedError,
) -> MergeError:
    """Extend a check's error with the way to rely on another coordinator's checks instead."""
    config = read_repository_config(branch.repository.git, branch.head)
    required = {step.task.options.check: step.commit for step in commits if step.task.options.check}
    if config.check:
        required[""] = commits[-1].commit
    passes = _collect_passes(peer, branch, config, originals)
    is_reported = all(
        (branch.mirror.git.resolve_tree(commit), task_check) in passes
        for task_check, commit in required.items()
    )
    if is_reported:
        advice = (
            "The coordinator reports that the same files passed; if the checks cannot pass on this "
            "machine, merge again with `--no-recheck`"
        )
    else:
        advice = (
            "No coordinator has checked exactly this result; if this machine cannot, run `peer "
            "task rebase`, and merge all of a coordinator's tasks once they are done"
        )
    if isinstance(cause, MergeError):
        error = MergeError(f"{cause}. {advice}")
        error.check_output = cause.check_output
        error.can_rebase = cause.can_rebase
    else:
        error = MergeBlockedError(f"nothing was merged: {cause}. {advice}")
    error.can_rebase |= not is_reported
    error.can_skip_recheck = is_reported
    return error


def _check_reviewed(
    branch: UserBranch, tip: str, originals: Sequence[TaskCommit], reviewed: ReviewedCommits
) -> None:
    """Raise MergeError unless the commits that the user has reviewed would give the same files."""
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
        if replayed and not branch.mirror.list_changed_files(replayed[-1].commit, tip):
            return
    names = " or ".join(task.id[:8] for task in changed)
    raise _build_review_error(f"task {names} has changed since you reviewed it")


def _build_review_error(problem: str) -> MergeError:
    return MergeError(
        f"{problem}, so nothing was merged; review the changes with `peer task diff`, then merge"
    )


def _describe_conflict(branch: UserBranch, task: Task, paths: Sequence[str], queues: int) -> str:
    if task.options.uncommitted:
        others = " or other tasks" if queues > 1 else ""
        return (
            f"task {task.id[:8]} conflicts with your later changes{others} in "
            f"{format_paths(paths)}, so nothing was merged; to have its agent resolve that, "
            f"{'merge the others and ' if others else ''}run `peer task rebase {task.id[:8]}`"
        )
    if queues > 1:  # A rebase does not show an agent the commits of another coordinator.
        return (
            f"task {task.id[:8]} conflicts with {branch.name} or other tasks in "
            f"{format_paths(paths)}, so nothing was merged; merge the others with `peer task merge "
            "ID...`, then run `peer task rebase`"
        )
    return (
        f"task {task.id[:8]} conflicts with {branch.name} in {format_paths(paths)}, so nothing was "
        "merged; to have its agent resolve that, run `peer task rebase`"
    )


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


def _check_paths(peer: LocalPeer, branch: UserBranch, commits: Sequence[TaskCommit]) -> None:
    """Raise MergeError if the commits would overwrite the user's files or bypass a git filter."""
    _check_overwrites(branch, commits[-1].commit)
    with _open_staging(peer, branch) as staging:
        for task, parent, commit in commits:
            try:
                check_read_only_paths(staging, parent, commit, [branch.head], branch.repository)
            except ChangeRefusedError as error:
                short_id = task.id[:8]
                raise MergeError(
                    f"task {short_id} cannot be merged ({error}); send it back with `peer task "
                    f"reject {short_id} REASON`"
                ) from error


@contextmanager
def _open_staging(peer: LocalPeer, branch: UserBranch) -> Iterator[StagingRepository]:
    """Create a temporary repository with the tasks' commits and the user's attribute rules."""
    repository = branch.repository
    rules = read_rules(repository.git, repository.git_directory, branch.worktree or repository.path)
    object_format = repository.git.read_object_format()
    with (
        open_temporary_directory("peer-merge-") as folder,
        open_staging_repository(folder, object_format, rules, branch.mirror) as staging,
    ):
        yield staging


def _check_results(
    peer: LocalPeer,
    branch: UserBranch,
    commits: Sequence[TaskCommit],
    checked: Sequence[TaskCommit],
    log: Log,
) -> _Replay:
    """Run the repository's check on the last commit, and each task's own check on that task's.

    A check that several tasks share runs once, for the last of them. A tree that has passed the
    same commands in a merge queue, as one of the `checked` commits, is not checked again. A
    working tree that the user has edited further may fail a check that it fails without the tasks.

    Returns:
        The commits, with the other coordinators whose reports have replaced a check.

    Raises:
        MergeError: A check failed.
        CheckBlockedError: A check cannot run on this machine.
    """
    git = branch.mirror.git
    config = read_repository_config(branch.repository.git, branch.head)
    queue = branch.queue._replace(state=replace(branch.queue.state, config=config))
    included = list({step.task.id: step.task for step in commits}.values())
    passes = _collect_passes(peer, branch, config, checked)
    coordinators = set[str | None]()
    results: dict[tuple[str, Task | None], CheckResult] = {}

    def check(commit: str, task: Task | None = None) -> CheckResult:
        if (commit, task) not in results:
            log(f"checking the merged code on {branch.name}")
            results[commit, task] = run_checks(peer, queue, commit, task, included=included)
        return results[commit, task]

    def has_passed(commit: str, task_check: str = "") -> bool:
        coordinator = passes.get((git.resolve_tree(commit), task_check))
        coordinators.add(coordinator)
        return coordinator is not None

    def is_broken(commit: str, task: Task | None = None) -> bool:
        if not check(commit, task).status:
            return False
        root = queue.state.root
        is_edited = branch.is_uncommitted and branch.mirror.list_changed_files(root, branch.base)
        return not (is_edited and check(branch.base, task).status)

    last = commits[-1].commit
    if config.check and not has_passed(last) and is_broken(last):
        history = [branch.base, *(step.commit for step in commits)]
        index = bisect_left(history, True, key=lambda commit: check(commit).status != 0)
        culprit = commits[index - 1].task if index else None
        raise _build_check_error(branch, culprit, check(history[index]))
    for command, (task, _, commit) in {step.task.options.check: step for step in commits}.items():
        if command and not has_passed(commit, command) and is_broken(commit, task):
            raise _build_check_error(branch, task, check(commit, task))
    is_failing = any(result.status for result in results.values())
    return _Replay(branch, list(commits), frozenset(filter(None, coordinators)), is_failing)


def _collect_passes(
    peer: LocalPeer, branch: UserBranch, config: RepositoryConfig, checked: Sequence[TaskCommit]
) -> dict[tuple[str, str], str]:
    """Return the coordinators at which commits passed `config`, by tree and task's check."""
    git = branch.mirror.git
    passes: dict[tuple[str, str], str] = {}
    for task, _, commit in checked:
        state = peer.home.merge_queues.get(task.code.queue).state
        # A replica has the user's latest commands, which its coordinator may not have run.
        source = git.resolve_commit(f"{state.root}^") if state.snapshot else state.root
        former = read_repository_config(git, source) if task.is_replica else state.config
        if (former.setup, former.check) == (config.setup, config.check):
            tree = git.resolve_tree(commit)
            passes[tree, ""] = passes[tree, task.options.check] = task.coordinator
    return passes


def _build_check_error(branch: UserBranch, task: Task | None, result: CheckResult) -> MergeError:
    step = "setup" if result.is_setup else "check"
    state = branch.queue.state
    is_behind = branch.head != state.root
    if state.snapshot:
        is_behind = bool(branch.mirror.list_changed_files(state.root, branch.base))
    target = "your working tree" if branch.is_uncommitted else branch.name
    # Work on uncommitted changes is rebuilt only if it is named.
    argument = f" {task.id[:8]}" if task and task.options.uncommitted else ""
    rebase = "peer task rebase" + argument
    if task is None:
        message = (
            f"the {step} fails on {target} even without the tasks, so nothing was merged; "
            "commit a fix, then merge again or run `peer task rebase`"
        )
    else:
        remedy = f"`{rebase}`" if is_behind else f"`peer task reject {task.id[:8]} REASON`"
        message = (
            f"the {step} fails with task {task.id[:8]} on top of {target}, so nothing was "
            f"merged; to have its agent fix that, run {remedy}"
        )
    error = MergeError(message)
    error.check_output = result.output
    error.can_rebase = (task is None or is_behind) and not (argument or branch.is_uncommitted)
    return error


def _require_unmoved(branch: UserBranch) -> None:
    repository = branch.repository
    is_elsewhere = (
        branch.name != "HEAD" and repository.find_checkout(branch.name) != branch.worktree
    )
    if is_elsewhere or branch.read_head() != branch.head:
        raise MergeError(f"{branch.name} changed during the merge; run `peer task merge` again")


def _fast_forward(branch: UserBranch, commit: str) -> None:
    _require_unmoved(branch)
    repository = branch.repository
    if branch.worktree is None:
        # Unlike `update-ref`, a fetch refuses a branch that is being rebased or bisected.
        repository.git.fetch(repository.git_directory, f"{commit}:refs/heads/{branch.name}")
    else:
        repository.fast_forward(commit)


def _record_merged(peer: LocalPeer, queue: MergeQueue, tasks: Sequence[Task]) -> None:
    """Tell a queue's coordinator that the user's branch has some of its tasks."""
    data = {"queue": wire.dump(_describe_head(peer, queue))}
    with peer.home.transaction():
        for task in tasks:
            current = peer.home.tasks.get_by_row_id(task.row_id)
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
                _record_merged(peer, queue, merged)
            _publish_branch(peer, branch)


def update_user_branch(peer: LocalPeer, queue: MergeQueue) -> None:
    """Point `peer/COORDINATOR/TARGET` at a queue's tip, or delete it if nothing is unmerged.

    The branch is only a convenience. It is left alone if it is checked out, if the user has
    committed on it, or if the repository is unusable at the moment.
    """
    if not queue.submitter:
        with suppress(SomaError):
            _publish_branch(peer, UserBranch(peer, queue))


def _publish_branch(peer: LocalPeer, branch: UserBranch) -> None:
    if branch.queue.state.snapshot:  # Its history has changes that the user has not committed.
        return
    assert peer.folder is not None
    with lock.wait_for_lock(peer.folder, _BRANCH_LOCK, lambda: None):
        queue = unpack_queue(peer, peer.home.merge_queues.get(branch.queue.id))
        tasks = list_unmerged_tasks(peer, queue)
        tip = queue.state.tip if any(task.code.landed for task in tasks) else ""
        coordinator = peer.short_name(queue.coordinator or peer.address)
        name = name_integration_branch(coordinator, branch.name)
        current = branch.repository.resolve_branch(name)
        if current == tip or (current and not _is_integration_commit(branch, current)):
            return
        if not tip:
            branch.repository.delete_branch(name, current)
            return
        _check_trailers(peer, branch, queue)
        with _open_staging(peer, branch) as staging:
            # A plain `git merge` would overwrite ignored files without asking.
            check_read_only_paths(staging, queue.state.root, tip, [], branch.repository)
        branch.repository.move_branch(name, branch.mirror.path, tip, current)


def _is_integration_commit(branch: UserBranch, commit: str) -> bool:
    """Return whether a commit came from a merge queue, and therefore not from the user."""
    message = branch.mirror.git.query("rev-list", "--no-walk", "--format=%B", commit, "--")
    return bool(parse_trailers(message))


def _check_trailers(peer: LocalPeer, branch: UserBranch, queue: MergeQueue) -> None:
    """Raise SomaError if merging a queue's tip by hand would not merge exactly its tasks."""
    if not branch.repository.git.resolve_commit(queue.state.root):
        raise SomaError("the integration branch does not start at a commit of the user")
    tasks = list_unmerged_tasks(peer, queue)
    unmerged_ids = {
        task.id for other in list_user_queues(peer) for task in list_unmerged_tasks(peer, other)
    }
    owners = {commit: [task.id] for task in tasks for commit in task.code.landed}
    members = peer.home.tasks.list_by_queue(queue.id)
    landed = {commit for task in members for commit in task.code.landed}
    revisions = f"{queue.state.root}..{queue.state.tip}"
    listing = branch.mirror.git.run("log", "-z", "--format=%H%n%B", revisions, "--")
    for entry in filter(None, listing.split("\0")):
        commit, _, message = entry.partition("\n")
        claimed = [task_id for task_id in parse_trailers(message) if task_id in unmerged_ids]
        if commit not in landed or claimed != owners.get(commit, []):
            raise SomaError(f"commit {commit[:12]} does not match the records of the tasks")
