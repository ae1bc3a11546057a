"""Check a stack of results, and derive the evidence for each of them (MERGE-2, MERGE-16).

The repository's check runs on the top commit. A task's own check runs on the commit of the last
result that has the same command. Each of these runs is then repeated with the base's tests.

A failure of either kind is a verdict only for a batch of one. Otherwise the planner bisects it.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from functools import partial
from typing import NamedTuple

from peer.coding.code.git import task_commits
from peer.coding.code.queue.batching import BatchPlanner
from peer.coding.code.queue.merge_batches import PassedResult, record_batch
from peer.coding.code.verification.base_run import BaseRunner, Landing, Log, remove_commits
from peer.coding.code.verification.coverage import CoverageProbe, add_omissions, list_gaps
from peer.coding.code.verification.fingerprints import (
    COMMIT_PREFIX,
    fingerprint_change,
    list_failed_commits,
)
from peer.coding.code.workspace import checks
from peer.coding.code.workspace.checks import CheckResult
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.git.user_repository import name_integration_branch
from peer.coding.tasks.lifecycle import merge_state
from peer.coding.tasks.lifecycle.baselines import TIMEOUT_STATUS
from peer.coding.tasks.repository.detection import list_omissions
from peer.coding.tasks.repository.repositories import require_mirror
from peer.coding.tasks.storage.merge_queues import MergeQueue
from peer.coding.tasks.storage.rows import ResultMetadata, Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.task_messages import CheckSummary
from peer.engines.omissions import Omission
from peer.home.local_peer import LocalPeer
from soma_protocol.records import project, replace

# Once the rest of a batch has landed, its suspect usually gives the tree that has already failed.
KnownFailures = dict[Hashable, CheckResult]

_COPIES_NEEDED = (
    "setup or the check fails without the `copy` files of .peer.toml, which are withheld once an"
    " issue or a pull request has instructed a task; get its work with `peer task fetch {id}`, and"
    " finish it by hand"
)


class StackedResult(NamedTuple):
    """A result in a batch. `head` and `tree` include it, and `parent` is the commit below."""

    task: Task
    parent: str
    head: str
    tree: str

    @property
    def commit(self) -> str | None:
        """The result's own commit, or None if it changes nothing."""
        return None if self.head == self.parent else self.head

    @property
    def commits(self) -> tuple[str, ...]:
        """All commits that its task has once it has landed."""
        return (*self.task.code.landed, *filter(None, [self.commit]))


class _Run(NamedTuple):
    """The checks that run in one checkout, either of which may be empty, and their results."""

    check: str
    task_check: str
    members: tuple[StackedResult, ...]


def track_failures(peer: LocalPeer, task: Task, result: CheckResult, *fingerprints: str) -> bool:
    """Remember work that has failed, and return whether it has passed only on repeat."""
    if result.has_failed_check or result.is_flaky:
        with peer.home.transaction():
            merge_state.record_failed_work(peer, task, fingerprints)
    has_failed = result.is_flaky or fingerprints[0] in task.code.failed_work
    return has_failed and not result.status


class BatchCheck:
    """The checks of one batch, with the queue and the tasks as they were when it was stacked."""

    def __init__(
        self,
        peer: LocalPeer,
        queue: MergeQueue,
        stack: Sequence[StackedResult],
        log: Log,
        should_stop: Callable[[], bool],
    ) -> None:
        self._peer = peer
        self._queue = queue
        self._stack = tuple(stack)
        self._log = log
        self._should_stop = should_stop
        self._mirror = require_mirror(peer, queue)
        self._probes: dict[str, CoverageProbe] = {}
        self._is_shared = len(stack) > 1
        self._config = queue.state.config
        if queue.state.snapshot and not any(member.commit for member in stack):
            # A task that changes nothing, such as a review, is not to blame for unfinished work.
            has_check = any(member.task.options.check for member in stack)
            setup = self._config.setup if has_check else ""
            self._config = replace(self._config, setup=setup, check="")

    def settle(self, planner: BatchPlanner, failures: KnownFailures) -> None:
        """Land the batch, return its only result to the agent, or give the planner a suspect."""
        ids = [member.task.id for member in self._stack]
        if self._is_shared:
            self._log(f"--- checking {len(ids)} results together")
        results: dict[_Run, CheckResult] = {}
        for run in self._plan_runs():
            result = results[run] = self._check_top(run, failures)
            if result.status and self._is_shared:
                self._bisect(planner, run, self._fails_check)
                return
            if result.status:
                self._return_result(result)
                planner.record_verdict(ids, has_passed=False)
                return
        summaries: dict[_Run, CheckSummary] = {}
        for run, result in results.items():
            summary = project(CheckSummary, result, tree=run.members[-1].tree)
            if result.command and not result.is_setup:
                summary = self._run_base_tests(run, summary)
            if summary.base_status and self._is_shared:
                self._bisect(planner, run, self._fails_base_tests)
                return
            if result.command:
                summaries[run] = summary
        repeated = {member for run in results if results[run].is_flaky for member in run.members}
        skipped = list_omissions(self._mirror.git, self._queue.state.root, self._config)
        passed = []
        for member in self._stack:
            check = self._derive_evidence(member, summaries, is_flaky=member in repeated)
            if check and member.commits and not check.is_setup:
                check = add_omissions(check, [*self._list_gaps(member, results), *skipped])
            passed.append(PassedResult(member.task, member.commit, self._describe(member, check)))
        with self._peer.home.transaction():
            record_batch(self._peer, self._queue, passed)
        planner.record_verdict(ids, has_passed=True)

    def _plan_runs(self) -> list[_Run]:
        """Return the runs, with the tasks' own checks first, because those are usually short."""
        groups: dict[str, list[StackedResult]] = {}
        for member in self._stack:
            groups.setdefault(member.task.options.check, []).append(member)
        if len(groups) == 1:
            return [_Run(self._config.check, next(iter(groups)), self._stack)]
        own = [_Run("", command, tuple(members)) for command, members in groups.items() if command]
        return [*own, _Run(self._config.check, "", self._stack)]

    def _select_commands(self, run: _Run) -> tuple[MergeQueue, Task]:
        """Return the queue and the run's last task, with only the checks of that run."""
        state = replace(self._queue.state, config=replace(self._config, check=run.check))
        task = run.members[-1].task
        options = replace(task.options, check=run.task_check)
        return self._queue._replace(state=state), task._replace(options=options)

    def _execute(self, run: _Run, commit: str, log: Log, *, repeat: bool = True) -> CheckResult:
        queue, task = self._select_commands(run)
        return checks.run_checks(
            self._peer,
            queue,
            commit,
            task,
            included=[member.task for member in self._stack],
            log=log,
            should_stop=self._should_stop,
            repeat=repeat,
            is_base=commit == self._stack[-1].head,
        )

    def _list_gaps(self, member: StackedResult, results: dict[_Run, CheckResult]) -> list[Omission]:
        """Return the parts that a result has changed and its passed checks do not cover."""
        runs = [run for run in results if member in run.members and (run.check or run.task_check)]
        for run in runs:
            if run.task_check not in self._probes:
                queue, task = self._select_commands(run)
                self._probes[run.task_check] = CoverageProbe(
                    self._peer,
                    queue,
                    run.members[-1].head,
                    results[run].tests_passed,
                    task,
                    included=[other.task for other in self._stack],
                    log=self._log,
                    should_stop=self._should_stop,
                )
        probes = [self._probes[run.task_check] for run in reversed(runs)]
        changed = self._mirror.list_changed_files(self._find_base(member), member.tree)
        gaps = list_gaps(probes, probes[0].parts.select(changed))
        if paths := format_paths(probes[0].parts.list_unassigned(changed)):
            gaps.append(Omission("unmeasured", paths, "unknown whether the check reads this"))
        return gaps

    def _check_top(self, run: _Run, failures: KnownFailures) -> CheckResult:
        top = run.members[-1]
        key = (top.tree, self._config, self._queue.state.clone, run.check)
        known = failures.pop(key, None)
        if known and (not known.is_task_check or known.command == run.task_check):
            self._log("--- these files have failed already")
            return known
        result = self._execute(run, top.head, self._log)
        if result.status and self._is_shared:
            failures[key] = result
        return result

    def _bisect(self, planner: BatchPlanner, run: _Run, fails: Callable[[_Run], bool]) -> None:
        def fails_at(position: int) -> bool:
            self._log(f"--- bisecting: the results up to {run.members[position].task.id[:8]}")
            return fails(run._replace(members=run.members[: position + 1]))

        planner.bisect_failure([member.task.id for member in run.members], fails_at)

    def _fails_check(self, run: _Run) -> bool:
        return bool(self._execute(run, run.members[-1].head, self._log, repeat=False).status)

    def _fails_base_tests(self, run: _Run) -> bool:
        return bool(self._run_base_tests(run, CheckSummary(), repeat=False).base_status)

    def _create_runner(self, run: _Run, *, repeat: bool = True) -> BaseRunner:
        commands = (self._config.setup, run.check, run.task_check)
        run_check = partial(self._execute, run, repeat=repeat)
        return BaseRunner(self._mirror, commands, run_check, self._log)

    def _run_base_tests(
        self, run: _Run, check: CheckSummary, *, repeat: bool = True
    ) -> CheckSummary:
        if not any(member.commits for member in run.members):
            return check
        top = run.members[-1]
        start = self._stack.index(run.members[0])
        below = [
            Landing(member.task._replace(result_metadata=ResultMetadata()), member.head)
            for member in self._stack[:start]
            if member.commit
        ]
        runner = self._create_runner(run, repeat=repeat)
        base = self._find_base(run.members[0])
        check = runner.verify(check, base, top.head, [*self._list_landings(), *below])
        covered = self._stack[start : self._stack.index(top) + 1]
        return runner.verify_stack(check, [member.head for member in covered if member.commit])

    def _find_base(self, member: StackedResult) -> str:
        return remove_commits(self._mirror, member.parent, member.task.code.landed)

    def _list_landings(self) -> list[Landing]:
        """Return the other tasks' commits on the integration branch, oldest first."""
        state = self._queue.state
        owners = {
            commit: other
            for other in self._peer.home[TaskStore].list_by_queue(state.id)
            if other.id != self._stack[0].task.id
            for commit in other.code.landed
        }
        if not owners:
            return []
        history = self._mirror.git.run("rev-list", "--reverse", f"{state.root}..{state.tip}")
        return [Landing(owners[commit], commit) for commit in history.split() if commit in owners]

    def _derive_evidence(
        self, member: StackedResult, summaries: dict[_Run, CheckSummary], *, is_flaky: bool
    ) -> CheckSummary | None:
        """Return a result's share of the passed runs; `is_flaky` ignores the base's tests."""
        task = member.task
        own = [summary for run, summary in summaries.items() if member in run.members]
        if not own:
            return None
        check = replace(own[0], is_flaky=any(summary.is_flaky for summary in own))
        check = replace(check, tests_passed=max(summary.tests_passed for summary in own))
        run = _Run(self._config.check, task.options.check, (member,))
        runner = self._create_runner(run)
        if self._is_shared:
            check = replace(check, batch_size=len(self._stack), batch_tree=self._stack[-1].tree)
        if check.is_setup:
            return check
        if self._is_shared:
            check = runner.attribute_pass(check, member.parent, member.head)
        if not member.commits:
            return check
        failed = list_failed_commits(self._mirror.git, task.code.failed_work)
        if failed and task.code.failed_checks and not is_flaky:
            is_flaky = self._passes_on_repeat(run, failed[-1])
        if is_flaky or task.code.failed_work:
            result = CheckResult(is_flaky=is_flaky)
            is_flaky = track_failures(self._peer, task, result, self._fingerprint(member))
        for attempt in failed:
            check = runner.verify_dropped_tests(check, attempt, member.commits[-1])
        return replace(check, is_flaky=check.is_flaky or is_flaky)

    def _passes_on_repeat(self, run: _Run, failed: str) -> bool:
        """Return whether a failed commit passes now, so that the later edits were not a fix."""
        # The check's confinement does not account for tasks that have left the branch.
        if self._mirror.git.run("rev-list", "-1", f"{self._queue.state.tip}..{failed}^"):
            return False
        self._log("--- the failed attempt again, to see whether it needed the fix")
        return self._execute(run, failed, self._log).is_flaky

    def _fingerprint(self, member: StackedResult) -> str:
        commands = (self._config.setup, self._config.check, member.task.options.check)
        return fingerprint_change(self._mirror.git, self._find_base(member), member.tree, commands)

    def _needs_withheld_copies(self, member: StackedResult, result: CheckResult) -> bool:
        """Return whether code that has passed with the copied files fails without them."""
        task = member.task
        if not (task.origin.forge and self._config.copy) or self._queue.state.baseline != "passed":
            return False
        if result.is_task_check and not task.code.landed:
            return False  # Its own check is not expected to pass without its work.
        self._log("--- the previous commit, to see whether the check needs the copied files")
        run = _Run(
            self._config.check, task.options.check if result.is_task_check else "", (member,)
        )
        return bool(self._execute(run, member.parent, self._log).status)

    def _return_result(self, result: CheckResult) -> None:
        peer = self._peer
        (member,) = self._stack
        if self._needs_withheld_copies(member, result):
            with peer.home.transaction():
                if merge_state.is_current(peer, self._queue, member.task):
                    reason = _COPIES_NEEDED.format(id=member.task.id[:8])
                    merge_state.fail_task(peer, member.task, reason)
            return
        if member.commits:
            # Repeating a timeout would hold up the queue.
            is_repeatable = member.commit and result.status != TIMEOUT_STATUS and not result.limit
            marker = f"{COMMIT_PREFIX}{member.commit}" if is_repeatable else ""
            track_failures(peer, member.task, result, self._fingerprint(member), marker)
        metadata = self._describe(member, project(CheckSummary, result, tree=member.tree))
        reason = result.describe()
        with peer.home.transaction():
            merge_state.record_failed_check(peer, self._queue, member.task, reason, metadata)

    def _describe(self, member: StackedResult, check: CheckSummary | None) -> ResultMetadata:
        changes = task_commits.summarize_changes(self._mirror, member.commits)
        metadata = task_commits.add_changes(member.task.result_metadata, changes)
        branch = name_integration_branch(self._peer.name, self._queue.state.target)
        return replace(metadata, branch=branch, check=check)
