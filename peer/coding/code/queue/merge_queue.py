"""Run the merge queues that this peer coordinates: baselines, checks and landings.

A queue does one step at a time under its own lock, and needs no agent slot. To land results, it
stacks their saved work on the tip of the integration branch, and `batch_check` checks and records
them. `peer.coding.tasks.lifecycle.merge_state` makes the decisions, and ignores a step whose
tasks or branch have changed in the meantime. A step that is killed is therefore simply repeated.

Only the database and the mirror are needed, so a coordinator need not have the user's repository.
The check of a task without a repository also runs here.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial

from peer.coding.code.git import task_commits
from peer.coding.code.merging.peer_branch import update_user_branch
from peer.coding.code.merging.refresh import refresh_queues
from peer.coding.code.queue.batch_check import (
    BatchCheck,
    KnownFailures,
    StackedResult,
    track_failures,
)
from peer.coding.code.queue.batching import BatchPlanner, Placement
from peer.coding.code.queue.merge_batches import list_candidates
from peer.coding.code.verification.fingerprints import fingerprint_directory
from peer.coding.code.workspace import checks
from peer.coding.code.workspace.cleanup import delete_merged_files, release_workspaces
from peer.coding.code.workspace.runner import (
    AccessNeededError,
    CheckBlockedError,
    CheckStoppedError,
)
from peer.coding.code.workspace.worktree import has_state
from peer.coding.tasks.dispatch.launcher import list_free_merge_queues
from peer.coding.tasks.git import saved_work
from peer.coding.tasks.git.merge_trees import list_leftover_markers
from peer.coding.tasks.git.mirror import TaskMirror, open_staging_repository
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.git.read_only import ChangeRefusedError, check_read_only_paths
from peer.coding.tasks.lifecycle import baselines, faults, merge_state
from peer.coding.tasks.policy import permissions
from peer.coding.tasks.policy.blockers import find_work_blocker
from peer.coding.tasks.repository.repositories import (
    find_user_repository,
    join_merge_queue,
    lacks_merge_queue,
    open_mirror,
    require_mirror,
)
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.worker_files import name_merge_lock
from peer.coding.tasks.task_paths import RESULT_DIR, get_task_dir
from peer.coding.tasks.transfer import artifacts
from peer.coding.tasks.transfer.commit_transfer import CommitsMissingError
from peer.coding.tasks.transfer.result_files import locate_working_directory
from peer.coding.tasks.wire.task_messages import CheckSummary
from peer.coding.tasks.wire.tasks import ReasonCode
from peer.coding.tasks.worker.attempt import open_task_log
from peer.coding.tasks.worker.fault_handling import pause_queue_if_faulty
from peer.coding.tasks.worker.methods import reload_settings
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder
from peer.platform.deletion import delete_tree
from soma_protocol.errors import MachineFaultError, SomaError, UsageError
from soma_protocol.records import project, replace

_POLL_INTERVAL_MS = 250
_HALT_CHECK_INTERVAL_MS = 1_000


def run_merge_queues(
    peer: LocalPeer,
    after_step: Callable[[], None] = lambda: None,
    should_stop: Callable[[], bool] = lambda: False,
) -> None:
    """Run the steps of all merge queues that no other worker is running, until none is left.

    Args:
        peer: The local peer.
        after_step: Called after each step, which may have let other tasks start.
        should_stop: Polled regularly. An unfinished step is abandoned once it returns True.
    """
    planners: dict[str, BatchPlanner] = {}
    # The list is read again after each lock is released, so no task that arrives late is missed.
    while queue_ids := list_free_merge_queues(peer):
        for queue_id in queue_ids:
            if should_stop() or find_work_blocker(peer):
                return
            with lock.try_acquire(peer.folder, name_merge_lock(queue_id)) as is_locked:
                if not is_locked:
                    continue
                planner = planners.setdefault(queue_id, BatchPlanner())
                failures: KnownFailures = {}
                while True:
                    has_run = _run_next_step(peer, queue_id, planner, failures, should_stop)
                    _publish_changes(peer, queue_id)
                    after_step()
                    # Another worker would have to bisect again, so the lock is kept.
                    is_searching = has_run and planner.is_searching
                    if not is_searching or should_stop() or find_work_blocker(peer):
                        break
                release_workspaces(peer)
                if peer.folder and peer.home[TaskStore].exists(queue_id):
                    _delete_task_lock(peer, queue_id)


def _delete_task_lock(peer: LocalPeer, task_id: str) -> None:
    """Delete the lock file of a task without a repository, unless the task is still waiting."""
    is_queue = peer.home[MergeQueueStore].find(task_id) is not None  # Another peer chose the ID.
    if peer.home[TaskStore].get(task_id).is_finished and not is_queue:
        with suppress(OSError):
            os.unlink(os.path.join(peer.folder or "", name_merge_lock(task_id)))


def _run_next_step(
    peer: LocalPeer,
    queue_id: str,
    planner: BatchPlanner,
    failures: KnownFailures,
    should_stop: Callable[[], bool],
) -> bool:
    """Run a queue's next baseline or batch, and return whether any task was ready."""
    ready = merge_state.list_ready_tasks(peer)
    task = next((task for task in ready if (task.code.queue or task.id) == queue_id), None)
    if task is None:
        return False
    reload_settings(peer)
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    step = _Step(peer, task, should_stop)
    with _postpone_on_error(peer, [step]), ExitStack() as logs:
        if queue and task.state == "merging" and not merge_state.is_baseline_due(queue):
            queue = artifacts.unpack_queue(peer, queue)
            _Batch(peer, queue, logs, should_stop).run(planner, failures)
        elif step.prepare(logs):
            step.run()
    return True


@contextmanager
def _postpone_on_error(peer: LocalPeer, steps: Sequence[_Step]) -> Iterator[None]:
    try:
        yield
    except CheckStoppedError:
        pass
    except CheckBlockedError as error:
        needs_access = isinstance(error, AccessNeededError)
        code: ReasonCode = "check_access_needed" if needs_access else "check_blocked"
        with peer.home.transaction():
            for step in steps:
                merge_state.postpone_task(
                    peer, step.task, f"blocked: {error}", code, is_error=False
                )
    except (OSError, SomaError) as error:
        if pause_queue_if_faulty(peer, [step.task for step in steps], error):
            return
        is_error = not isinstance(error, CommitsMissingError)
        with peer.home.transaction():
            for step in steps:
                merge_state.postpone_task(peer, step.task, str(error), is_error=is_error)


def _publish_changes(peer: LocalPeer, queue_id: str) -> None:
    """Set the user's branch to a queue's recorded tip, and delete the checkouts of merged tasks."""
    changes = peer.home[MergeQueueStore].list_changed().get(queue_id)
    if changes is None:
        return
    if (queue := peer.home[MergeQueueStore].find(queue_id)) is not None:
        # After a failure, the user's commands update the branch, and retention deletes the files.
        with suppress(OSError):
            update_user_branch(peer, queue)
        with suppress(OSError, SomaError):
            _delete_merged_workspaces(peer, queue)
    with peer.home.transaction(durable=False):
        peer.home[MergeQueueStore].clear_changes(queue_id, changes)


def _delete_merged_workspaces(peer: LocalPeer, queue: MergeQueue) -> None:
    ids = [task.id for task in peer.home[TaskStore].list_by_queue(queue.id) if task.code.merged]
    ids += peer.home[MergeQueueStore].list_archived_ids(queue.id)
    folders = [folder for task_id in ids if has_state(folder := get_task_dir(peer, task_id))]
    for folder in folders:
        delete_merged_files(folder)
    if folders:
        open_mirror(peer, queue).compact()


class _Batch:
    """Stacks the results that a planner chooses, and has them checked."""

    def __init__(
        self, peer: LocalPeer, queue: MergeQueue, logs: ExitStack, should_stop: Callable[[], bool]
    ) -> None:
        self._peer = peer
        self._queue = queue
        self._logs = logs
        self._should_stop = should_stop
        self._steps: list[_Step] = []
        self._stack: list[StackedResult] = []

    def run(self, planner: BatchPlanner, failures: KnownFailures) -> None:
        """Fill the batch, and record the outcome of its checks."""
        peer = self._peer
        queue = self._queue
        candidates = list_candidates(peer, queue, partial(checks.identify_permissions, peer, queue))
        ids = planner.fill_batch(candidates, self._stack_result)
        if not ids:
            return
        should_stop = partial(self._steps[0].should_stop, [step.task for step in self._steps[1:]])
        with _postpone_on_error(peer, self._steps):
            if commits := [member.head for member in self._stack if member.commit]:
                open_mirror(peer, queue).keep_commits(queue.id, *commits)
            check = BatchCheck(peer, queue, self._stack, self._log, should_stop)
            try:
                check.settle(planner, failures)
            except CheckStoppedError, CheckBlockedError, MachineFaultError:
                raise
            except OSError, SomaError:
                if len(ids) == 1:
                    raise
                planner.record_error(ids)

    def _log(self, line: str) -> None:
        for step in self._steps:
            step.log(line)

    def _stack_result(self, task_id: str) -> Placement:
        step = _Step(self._peer, self._peer.home[TaskStore].get(task_id), self._should_stop)
        with _postpone_on_error(self._peer, [step]), ExitStack() as log:
            if step.task.state != "merging" or not step.prepare(log):
                return "removed"
            if member := step.stack_result(self._queue, self._stack):
                self._logs.enter_context(log.pop_all())
                self._steps.append(step)
                self._stack.append(member)
                return "stacked"
            if self._stack and merge_state.is_current(self._peer, self._queue, step.task):
                return "deferred"
        return "removed"


class _Step:
    """One task's part in a step, with the task and the queue as they were at its start."""

    def __init__(self, peer: LocalPeer, task: Task, should_stop: Callable[[], bool]) -> None:
        self.task = task
        self._peer = peer
        self._queue: MergeQueue | None = None
        self._is_worker_stopping = should_stop
        self._polled_ms = peer.clock.monotonic_ms()
        self._halt_checked_ms = self._polled_ms
        self.log: Callable[[str], None] = lambda line: None

    def prepare(self, logs: ExitStack) -> bool:
        """Open the task's log, and return whether its commits are here and its commands may run."""
        folder = get_task_dir(self._peer, self.task.id)
        make_private_folder(folder)
        self.log = logs.enter_context(open_task_log(folder))
        return self._receive_commits() and self._authorize_commands()

    def run(self) -> None:
        """Run a baseline, or the check of a task without a repository, and record the result."""
        queue = self._queue
        if queue is None:
            self._check_directory()
        elif merge_state.is_baseline_due(queue):
            self._run_baseline(queue)
        elif self.task.state == "waiting":
            self._try_task_check(queue)

    def _receive_commits(self) -> bool:
        """Import what other peers have sent for the task, and return whether it can continue."""
        peer = self._peer
        task = self.task
        if lacks_merge_queue(task):
            refresh_queues(peer, may_move=False)
            try:
                join_merge_queue(peer, task)
            except UsageError as error:
                faults.raise_if_faulty(peer, error, uses_git=True)
                with peer.home.transaction():
                    merge_state.fail_task(peer, task, str(error))
            return False  # The task now belongs under its queue's lock.
        if task.code.queue is not None:
            self._queue = artifacts.unpack_queue(
                peer, peer.home[MergeQueueStore].get(task.code.queue)
            )
        try:
            self.task = artifacts.unpack_received(peer, task)
        except SomaError as error:
            if task.state != "merging" or isinstance(error, CommitsMissingError):
                raise
            faults.raise_if_faulty(peer, error, uses_git=bool(task.options.repo))
            with peer.home.transaction():
                if isinstance(error, ChangeRefusedError):
                    merge_state.record_failed_check(peer, None, task, str(error), None)
                else:
                    merge_state.record_invalid_result(peer, task, str(error))
            return False
        return (self.task.state, self.task.attempt) == (task.state, task.attempt)

    def _authorize_commands(self) -> bool:
        """Return whether another peer's commands may run, or else hold or fail the task.

        An approval covers only the commands that were shown, and a rebase can change them.
        """
        peer = self._peer
        task = self.task
        decision = permissions.find_missing_approval(peer, task) if task.is_foreign else None
        if decision is None:
            return True
        with peer.home.transaction():
            if decision.verdict == "forbidden":
                merge_state.fail_task(peer, task, decision.rule)
            elif merge_state.is_current(peer, self._queue, task):
                peer.home[TaskStore].update(task.row_id, awaiting_approval=True)
                permissions.request_run_approval(peer, task, decision)
        return False

    def should_stop(self, others: Sequence[Task] = ()) -> bool:
        """Return whether to abandon a check of the task, which `others` may share."""
        if self._is_worker_stopping():
            return True
        now_ms = self._peer.clock.monotonic_ms()
        if now_ms - self._polled_ms < _POLL_INTERVAL_MS:
            return False
        self._polled_ms = now_ms
        if now_ms - self._halt_checked_ms >= _HALT_CHECK_INTERVAL_MS:
            self._halt_checked_ms = now_ms
            if find_work_blocker(self._peer):
                return True
        return not merge_state.is_current(self._peer, self._queue, self.task) or not all(
            merge_state.is_current(self._peer, None, task) for task in others
        )

    def _run_checks(self, queue: MergeQueue, commit: str, task: Task | None) -> checks.CheckResult:
        return checks.run_checks(
            self._peer,
            queue,
            commit,
            task,
            log=self.log,
            should_stop=self.should_stop,
            is_base=True,
        )

    def _run_baseline(self, queue: MergeQueue) -> None:
        self.log("--- initial check")
        result = self._run_checks(queue, queue.state.root, None)
        failure = result.describe() if result.status else ""
        with self._peer.home.transaction():
            merge_state.record_baseline(self._peer, queue, failure, project(CheckSummary, result))

    def _try_task_check(self, queue: MergeQueue) -> None:
        """Let a task start unless its own check cannot even be run. It may still fail."""
        peer = self._peer
        command = "" if queue.state.snapshot else self.task.options.check
        result = checks.CheckResult()
        if command and not any(
            other.options.check == command
            and other.state in ("open", "running", "merging", "done")
            and not (other.code.needs_baseline or other.code.merged)
            for other in peer.home[TaskStore].list_by_queue(queue.id)
        ):
            self.log("--- the task's check before any change")
            # The tip has the task's predecessors, which may have added the program.
            result = self._run_checks(queue, queue.state.tip, self.task)
        failure = ""
        if result.is_task_check and result.status in baselines.CANNOT_RUN_STATUSES:
            failure = result.describe()
        with peer.home.transaction():
            merge_state.record_task_baseline(
                peer, queue, self.task, failure, project(CheckSummary, result)
            )

    def stack_result(
        self, queue: MergeQueue, stack: Sequence[StackedResult]
    ) -> StackedResult | None:
        """Commit the task's work on top of a stack, or return None if it cannot go there."""
        peer = self._peer
        with peer.home.transaction(durable=False):
            if not merge_state.is_current(peer, queue, self.task):
                return None
            if merge_state.fail_without_predecessor(peer, self.task):
                return None
            task = self.task = merge_state.update_authors(
                peer, peer.home[TaskStore].get(self.task.id)
            )
        mirror = require_mirror(peer, queue)
        parent = stack[-1].head if stack else queue.state.tip
        tree = self._merge_result(queue, mirror, parent)
        if tree is None:
            return None
        if tree == (stack[-1].tree if stack else mirror.git.resolve_tree(parent)):
            # The results below may have the same changes, and do not land if they go to review.
            is_uncertain = parent != queue.state.tip and merge_state.is_review_due(task)
            return None if is_uncertain else StackedResult(task, parent, parent, tree)
        attempts = peer.home[TaskStore].list_attempts(task)
        author = (attempts[-1].worker if attempts else "") or peer.address
        message = task_commits.propose_message(peer, mirror, task, parent).format(task.id)
        commit = mirror.git.create_commit(tree, [parent], author, message)
        return StackedResult(task, parent, commit, tree)

    def _merge_result(self, queue: MergeQueue, mirror: TaskMirror, tip: str) -> str | None:
        """Return the tree of a stack's tip with the task's work, or None if there is none.

        A conflict or a refusal is recorded only if `tip` has landed, since it otherwise may not.
        """
        peer = self._peer
        task = self.task
        saved = task.code.saved
        root = queue.state.root
        if saved is None:
            return mirror.git.resolve_tree(tip)
        merged_commits = []
        if task.code.is_withdrawn:
            merged_commits = task_commits.list_merged_commits(mirror, task, saved, root)
            is_merged = bool(merged_commits)
        else:
            is_possible = merge_state.may_have_landed_elsewhere(peer, task)
            is_merged = is_possible and task_commits.has_task_commit(mirror, task, root)
        if is_merged:
            with peer.home.transaction():
                merge_state.record_manual_merge(peer, queue, task, merged_commits)
            return None
        result = saved_work.merge_saved_work(mirror, task, saved, tip, root)
        known_conflicts = task.result_metadata.conflicts
        if paths := result.conflicts or list_leftover_markers(
            mirror, tip, result.tree, known_conflicts
        ):
            if tip != queue.state.tip:
                return None
            self.log(f"--- conflict in {format_paths(paths)}")
            with peer.home.transaction():
                merge_state.record_conflict(
                    peer, queue, task, format_paths(paths), has_leftovers=not result.conflicts
                )
            return None
        try:
            if task.code.is_withdrawn or task.code.base != tip:
                self._check_read_only_paths(queue, mirror, tip, result.tree)
        except ChangeRefusedError as error:
            if tip == queue.state.tip:
                self.log(f"--- {error}")
                with peer.home.transaction():
                    merge_state.record_failed_check(peer, queue, task, str(error), None)
            return None
        return result.tree

    def _check_read_only_paths(
        self, queue: MergeQueue, mirror: TaskMirror, tip: str, tree: str
    ) -> None:
        """Check a merged tree again, because a newer commit can have added a git filter."""
        folder = get_task_dir(self._peer, self.task.id)
        rules = mirror.read_rules()
        with open_staging_repository(folder, rules, mirror) as staging:
            repository = find_user_repository(queue)
            check_read_only_paths(staging, tip, tree, [queue.state.root], repository)

    def _check_directory(self) -> None:
        """Run the check of a task without a repository in its working directory."""
        metadata = replace(self.task.result_metadata, check=None)
        directory = locate_working_directory(self._peer, self.task)
        has_files = metadata.by and metadata.files
        if has_files or metadata.by not in (None, self._peer.address):
            delete_tree(directory)  # The files of an earlier result must not make the check pass.
        if has_files:
            # The check gets copies. In the result directory it could replace the files with links.
            folder = get_task_dir(self._peer, self.task.id)
            shutil.copytree(os.path.join(folder, RESULT_DIR), directory)
        elif not os.path.lexists(directory):
            make_private_folder(directory)
        result = checks.CheckResult()
        if self.task.options.check:
            fingerprint = fingerprint_directory(directory)
            result = checks.run_directory_check(
                self._peer, self.task, directory, log=self.log, should_stop=self.should_stop
            )
            # The next attempt starts with any files that the check has left behind.
            is_flaky = track_failures(
                self._peer, self.task, result, fingerprint, fingerprint_directory(directory)
            )
            metadata = replace(metadata, check=project(CheckSummary, result, is_flaky=is_flaky))
        peer = self._peer
        with peer.home.transaction():
            if result.status:
                reason = result.describe()
                merge_state.record_failed_check(peer, self._queue, self.task, reason, metadata)
            else:
                merge_state.record_landing(peer, self._queue, self.task, None, metadata)
