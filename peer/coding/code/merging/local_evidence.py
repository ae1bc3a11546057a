"""Correct the evidence of tasks with the outcome of the checks that a merge has run here.

Evidence only becomes weaker. It is stored in the task's row, where views and the gate read it. It
outlasts the coordinator's later records, until the user asks for another result.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from peer.coding.code.merging.unmerged import TaskCommit, UserBranch
from peer.coding.code.verification.base_run import BaseRunner, Landing, Log, remove_commits
from peer.coding.code.verification.coverage import CoverageProbe, add_omissions, list_gaps
from peer.coding.code.workspace.checks import CheckResult, run_checks
from peer.coding.tasks.lifecycle.evidence import derive_evidence
from peer.coding.tasks.lifecycle.merge_records import recall_landing
from peer.coding.tasks.policy.acceptance import record_local_check
from peer.coding.tasks.storage.merge_queues import MergeQueue
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.task_messages import CheckSummary
from peer.home.local_peer import LocalPeer
from soma_protocol.records import project, replace

_PASSES = ("checked", "builds_only")


def revise_evidence(
    peer: LocalPeer,
    branch: UserBranch,
    queue: MergeQueue,
    commits: Sequence[TaskCommit],
    results: Mapping[tuple[str, Task | None], CheckResult],
) -> list[Task]:
    """Run the user's tests for each check that has passed here, and record any weaker evidence.

    Args:
        peer: The local peer.
        branch: The user's branch.
        queue: Its merge queue, with the user's current commands.
        commits: The replayed commits.
        results: The checks that ran here, by commit and by the task whose own check was included.

    Returns:
        The tasks whose evidence has changed, with the new facts.
    """
    revision = _Revision(peer, branch, queue, commits)
    replayed = {step.commit for step in commits}
    for (commit, owner), result in results.items():
        if commit in replayed and not result.status:
            revision.examine_pass(project(CheckSummary, result), commit, owner)
    revision.measure_coverage({key: run for key, run in results.items() if key[0] in replayed})
    downgraded = [
        revision.tasks[task.id]
        for task in dict.fromkeys(step.task for step in commits)
        if derive_evidence(task) != derive_evidence(revision.tasks[task.id])
    ]
    for task in downgraded:
        with peer.home.transaction():
            if check := task.result_metadata.check:
                record_local_check(peer, task, check)
            current = recall_landing(peer.home[TaskStore].get(task.id))
            if (current.state, current.code.landed) == (task.state, task.code.landed):
                metadata = replace(current.result_metadata, check=check)
                peer.home[TaskStore].update(task.row_id, result_metadata=metadata)
    return downgraded


class _Revision:
    """The tasks of one merge by ID, with the facts that are known so far."""

    def __init__(
        self, peer: LocalPeer, branch: UserBranch, queue: MergeQueue, commits: Sequence[TaskCommit]
    ) -> None:
        self.tasks = {step.task.id: step.task for step in commits}
        self._peer = peer
        self._branch = branch
        self._queue = queue
        self._commits = commits
        for task, _, _ in commits:
            # Without a command, nothing can confirm a coordinator's claim of a pass.
            has_check = queue.state.config.check or task.options.check
            if task.is_replica and not has_check and derive_evidence(task) in _PASSES:
                self._set_check(task.id, None)

    def examine_pass(self, passed: CheckSummary, commit: str, owner: Task | None) -> None:
        """Examine a pass of the repository's check, or of the own check of the task `owner`."""
        config = self._queue.state.config
        task_check = owner.options.check if owner else ""
        ids = [task.id for task in self.tasks.values() if task_check in ("", task.options.check)]

        def run_check(variant: str, log: Log) -> CheckResult:
            included = list(self.tasks.values())
            return run_checks(self._peer, self._queue, variant, owner, included=included, log=log)

        runner = BaseRunner(
            self._branch.mirror, (config.setup, config.check, task_check), run_check
        )
        # One run usually clears all tasks. Only a failure has to be traced to its task.
        overall = runner.verify(passed, self._branch.base, commit)
        if overall.base_status:
            self._trace_failure(runner, passed, ids)
            if owner is None and "tests_changed" not in map(derive_evidence, self.tasks.values()):
                self._set_check(self._commits[-1].task.id, overall)
        if overall.is_flaky and "flaky" not in map(derive_evidence, self.tasks.values()):
            for task_id in ids:
                if derive_evidence(self.tasks[task_id]) in _PASSES:
                    self._set_check(task_id, replace(passed, is_flaky=True))

    def measure_coverage(self, results: Mapping[tuple[str, Task | None], CheckResult]) -> None:
        """Record the changed parts that a task's checks do not cover, if all have passed here."""
        included = list(self.tasks.values())
        probes = {
            owner.options.check if owner else "": CoverageProbe(
                self._peer, self._queue, commit, result.tests_passed, owner, included=included
            )
            for (commit, owner), result in results.items()
            if not result.status
        }
        for step in self._commits:
            task = self.tasks[step.task.id]
            check = task.result_metadata.check
            if check and task.options.check in probes and derive_evidence(task) in _PASSES:
                own = [probes[key] for key in probes if key in ("", task.options.check)]
                changed = self._branch.mirror.list_changed_files(step.parent, step.commit)
                gaps = list_gaps(own, own[0].parts.select(changed))
                self._set_check(task.id, add_omissions(check, gaps))

    def _trace_failure(self, runner: BaseRunner, passed: CheckSummary, ids: Sequence[str]) -> None:
        last_positions = {step.task.id: index for index, step in enumerate(self._commits)}
        for index in sorted(last_positions[task_id] for task_id in ids):
            task, parent, commit = self._commits[index]
            if derive_evidence(self.tasks[task.id]) == "tests_changed":
                continue
            steps = [
                Landing(self.tasks[step.task.id], step.commit) for step in self._commits[:index]
            ]
            own = [step.commit for step in steps if step.task.id == task.id]
            others = [step for step in steps if step.task.id != task.id]
            base = remove_commits(self._branch.mirror, parent, own)
            if (check := runner.verify(passed, base, commit, others)).base_status:
                self._set_check(task.id, check)

    def _set_check(self, task_id: str, check: CheckSummary | None) -> None:
        task = self.tasks[task_id]
        metadata = replace(task.result_metadata, check=check)
        self.tasks[task_id] = task._replace(result_metadata=metadata)
