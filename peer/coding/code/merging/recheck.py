"""Run the checks on tasks that were replayed onto the user's branch, before it is moved."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from peer.coding.code.merging.errors import MergeBlockedError, MergeError
from peer.coding.code.merging.local_evidence import revise_evidence
from peer.coding.code.merging.unmerged import (
    Log,
    TaskCommit,
    UserBranch,
)
from peer.coding.code.workspace.checks import CheckResult, run_checks
from peer.coding.code.workspace.runner import CheckBlockedError
from peer.coding.tasks.git.clone.manifest import load_manifest
from peer.coding.tasks.repository.repo_config import read_repository_config
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.wire.task_records import RepositoryConfig
from peer.coding.tasks.workspace.hints import describe_refusals
from peer.engines.omissions import Omission
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import SomaError
from soma_protocol.records import replace


class Replay(NamedTuple):
    """The commits to add to one branch. They exist only in the mirror.

    `downgraded` has the tasks whose evidence has turned out weaker here than it was reported.
    """

    branch: UserBranch
    commits: list[TaskCommit]
    checked_by: frozenset[str] = frozenset()
    is_failing: bool = False
    downgraded: Sequence[Task] = ()
    omissions: tuple[Omission, ...] = ()


def check_replay(
    peer: LocalPeer,
    branch: UserBranch,
    commits: Sequence[TaskCommit],
    originals: Sequence[TaskCommit],
    log: Log,
    *,
    recheck: bool,
) -> Replay:
    """Check the `commits` that replaying `originals` has produced.

    Raises:
        MergeError: A check failed.
        CheckBlockedError: A check cannot run on this machine.
    """
    try:
        if recheck:
            checked_here = [step for step in originals if not step.task.coordinator]
            with suppress(CheckBlockedError):
                return _check_results(peer, branch, commits, checked_here, log)
        return _check_results(peer, branch, commits, originals, log)
    except (MergeError, CheckBlockedError) as error:
        if not any(step.task.coordinator for step in originals):
            raise
        kind = MergeError if isinstance(error, MergeError) else MergeBlockedError
        extended = kind(
            f"{error}. If the checks cannot pass on this machine, run `peer task rebase`, and "
            "merge all of the coordinator's tasks with `--no-recheck` once they are done"
        )
        if isinstance(error, MergeError):
            extended.check_output, extended.hints = error.check_output, error.hints
        raise extended from error


def _check_results(
    peer: LocalPeer,
    branch: UserBranch,
    commits: Sequence[TaskCommit],
    checked: Sequence[TaskCommit],
    log: Log,
) -> Replay:
    """Run the repository's check on the last commit, and each task's own check on that task's.

    A check that several tasks share runs once, for the last of them. A tree that has passed the
    same commands in a merge queue, for one of the `checked` commits, is not checked again. A
    working tree that the user has edited further may fail a check that it fails without the tasks.

    Returns:
        The commits, with the other coordinators whose reports have replaced a check.

    Raises:
        MergeError: A check failed.
        CheckBlockedError: A check cannot run on this machine.
    """
    git = branch.mirror.git
    config = read_repository_config(branch.repository.git, branch.head)
    queue = branch.queue._replace(
        state=replace(branch.queue.state, config=config, clone=branch.clone)
    )
    included = list({step.task.id: step.task for step in commits}.values())
    passes = _collect_passes(peer, branch, config, checked)
    coordinators = set[str | None]()
    results: dict[tuple[str, Task | None], CheckResult] = {}

    def check(commit: str, task: Task | None = None) -> CheckResult:
        if (commit, task) not in results:
            log(f"checking the merged code on {branch.label}")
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
        raise _build_check_error(peer, branch, culprit, check(history[index]))
    for command, (task, _, commit) in {step.task.options.check: step for step in commits}.items():
        if command and not has_passed(commit, command) and is_broken(commit, task):
            raise _build_check_error(peer, branch, task, check(commit, task))
    is_failing = any(result.status for result in results.values())
    downgraded = revise_evidence(peer, branch, queue, commits, results)
    checked_by = frozenset(filter(None, coordinators))
    return Replay(branch, list(commits), checked_by, is_failing, downgraded)


def _collect_passes(
    peer: LocalPeer, branch: UserBranch, config: RepositoryConfig, checked: Sequence[TaskCommit]
) -> dict[tuple[str, str], str]:
    """Return the coordinators at which commits passed `config`, by tree and task's check."""
    git = branch.mirror.git
    passes: dict[tuple[str, str], str] = {}
    for task, _, commit in checked:
        state = peer.home[MergeQueueStore].get(task.code.queue).state
        if task.code.is_withdrawn or (
            not task.code.first_revision
            and git.query("merge-base", state.root, f"{commit}^") != state.root
        ):
            continue  # It may have been checked with the commands of an earlier root.
        # A replica has the user's latest commands, which its coordinator may not have run.
        source = git.resolve_commit(f"{state.root}^") if state.snapshot else state.root
        former = read_repository_config(git, source) if task.is_replica else state.config
        has_same_commands = (former.setup, former.check) == (config.setup, config.check)
        check = task.result_metadata.check
        if check and check.tree and has_same_commands and _has_same_clone(branch, state.clone):
            # Within a batch, the tree of the task's own commit may never have been checked.
            passes[check.batch_tree or check.tree, ""] = task.coordinator
            passes[check.tree, task.options.check] = task.coordinator
    return passes


def _has_same_clone(branch: UserBranch, clone: str | None) -> bool:
    """Return whether a queue's checks saw the tags and the content that a branch has now."""
    current = load_manifest(branch.mirror, branch.clone)
    try:
        return load_manifest(branch.mirror, clone).fingerprint == current.fingerprint
    except SomaError:  # The mirror was lost.
        return False


def _build_check_error(
    peer: LocalPeer, branch: UserBranch, task: Task | None, result: CheckResult
) -> MergeError:
    step = "setup" if result.is_setup else "check"
    state = branch.queue.state
    is_behind = branch.head != state.root or not _has_same_clone(branch, state.clone)
    if state.snapshot:
        is_behind = bool(branch.mirror.list_changed_files(state.root, branch.base))
    target = "your working tree" if branch.is_uncommitted else branch.label
    rebase = branch.format_rebase_command(task) if task else "peer task rebase"
    if task is None:
        message = (
            f"the {step} fails on {target} even without the tasks, so the branch is unchanged; "
            "commit a fix, then merge again or run `peer task rebase`"
        )
    else:
        remedy = f"`{rebase}`" if is_behind else f"`peer task reject {task.id[:8]} REASON`"
        message = (
            f"the {step} fails with task {task.id[:8]} on top of {target}, so the branch is "
            f"unchanged; to have its agent fix that, run {remedy}"
        )
    if branch.is_remote and is_behind and not state.pull_request:
        message += f"; first pull {target}, and push any commits that the tasks need"
    error = MergeError(message)
    error.hints = describe_refusals(peer, result.refusals, state.config)
    error.check_output = result.output
    return error
