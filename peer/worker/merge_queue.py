"""Run the merge queues that this peer coordinates: baselines, checks and landings.

A queue does one step at a time under its own lock, and needs no agent slot. To land a result, it
merges the task's saved work onto the tip of the integration branch, checks that commit in a fresh
checkout, and records it. `peer.tasks.lifecycle.merge_state` makes the decisions, and ignores a step
whose task or branch has changed in the meantime. A step that is killed is therefore simply
repeated.

Only the database and the mirror are needed, so a coordinator need not have the user's repository.
The check of a task without a repository also runs here.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from peer.core import lock
from peer.core.local_peer import LocalPeer
from peer.core.task_paths import RESULT_DIR, get_task_dir
from peer.git import saved_work
from peer.git.command import infer_object_format
from peer.git.merge_trees import list_leftover_markers
from peer.git.mirror import TaskMirror, open_staging_repository
from peer.git.read_only import ChangeRefusedError, check_read_only_paths, format_paths
from peer.git.user_repository import name_integration_branch
from peer.platform.deletion import delete_tree
from peer.storage.paths import make_private_folder
from peer.storage.tasks.merge_queues import MergeQueue
from peer.storage.tasks.rows import ResultMetadata, Task
from peer.tasks.dispatch.launcher import list_free_merge_queues, name_merge_lock
from peer.tasks.lifecycle import baselines, merge_state
from peer.tasks.lifecycle.baselines import TIMEOUT_STATUS
from peer.tasks.merging.peer_branch import update_user_branch
from peer.tasks.merging.refresh import refresh_queues
from peer.tasks.policy import permissions
from peer.tasks.submission.checkout_warnings import list_missing_dependencies
from peer.tasks.transfer import artifacts
from peer.tasks.transfer.commit_transfer import CommitsMissingError
from peer.tasks.transfer.result_files import locate_working_directory
from peer.tasks.verification.base_run import BaseRunner, Landing, Log, remove_commits
from peer.tasks.verification.fingerprints import (
    COMMIT_PREFIX,
    fingerprint_change,
    fingerprint_directory,
    list_failed_commits,
)
from peer.tasks.workspace import checks
from peer.tasks.workspace.cleanup import release_workspaces
from peer.tasks.workspace.repositories import (
    find_user_repository,
    join_merge_queue,
    lacks_merge_queue,
    open_mirror,
    release_unused_commits,
    require_mirror,
)
from peer.tasks.workspace.runner import (
    AccessNeededError,
    CheckBlockedError,
    CheckStoppedError,
)
from peer.tasks.workspace.worktree import delete_workspace, has_state
from peer.worker.attempt import find_work_blocker, open_task_log
from peer.worker.methods import reload_settings
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import project, replace
from soma_protocol.task_messages import CheckSummary
from soma_protocol.tasks import ReasonCode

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
    # The list is read again after each lock is released, so no task that arrives late is missed.
    while queue_ids := list_free_merge_queues(peer):
        for queue_id in queue_ids:
            if should_stop() or find_work_blocker(peer):
                return
            with lock.try_acquire(peer.folder, name_merge_lock(queue_id)) as is_locked:
                if not is_locked:
                    continue
                _run_next_step(peer, queue_id, should_stop)
                _publish_changes(peer, queue_id)
                after_step()
                release_workspaces(peer)
                if peer.folder and peer.home.tasks.exists(queue_id):
                    _delete_task_lock(peer, queue_id)


def _delete_task_lock(peer: LocalPeer, task_id: str) -> None:
    """Delete the lock file of a task without a repository, unless the task is still waiting."""
    is_queue = peer.home.merge_queues.find(task_id) is not None  # Another peer chose the ID.
    if peer.home.tasks.get(task_id).is_finished and not is_queue:
        with suppress(OSError):
            os.unlink(os.path.join(peer.folder or "", name_merge_lock(task_id)))


def _run_next_step(peer: LocalPeer, queue_id: str, should_stop: Callable[[], bool]) -> None:
    ready = merge_state.list_ready_tasks(peer)
    task = next((task for task in ready if (task.code.queue or task.id) == queue_id), None)
    if task is None:
        return
    reload_settings(peer)
    step = _Step(peer, task, should_stop)
    try:
        folder = get_task_dir(peer, task.id)
        make_private_folder(folder)
        with open_task_log(folder) as log:
            step.run(log)
    except CheckStoppedError:
        pass
    except CheckBlockedError as error:
        needs_access = isinstance(error, AccessNeededError)
        code: ReasonCode = "check_access_needed" if needs_access else "check_blocked"
        with peer.home.transaction():
            merge_state.postpone_task(peer, step.task, f"blocked: {error}", code, is_error=False)
    except (OSError, SomaError) as error:
        is_error = not isinstance(error, CommitsMissingError)
        with peer.home.transaction():
            merge_state.postpone_task(peer, step.task, str(error), is_error=is_error)


def _publish_changes(peer: LocalPeer, queue_id: str) -> None:
    """Set the user's branch to a queue's recorded tip, and delete the checkouts of merged tasks."""
    changes = peer.home.merge_queues.list_changed().get(queue_id)
    if changes is None:
        return
    if (queue := peer.home.merge_queues.find(queue_id)) is not None:
        # After a failure, the user's commands update the branch, and retention deletes the files.
        with suppress(OSError):
            update_user_branch(peer, queue)
        with suppress(OSError, SomaError):
            _delete_merged_workspaces(peer, queue)
    with peer.home.transaction(durable=False):
        peer.home.merge_queues.clear_changes(queue_id, changes)


def _delete_merged_workspaces(peer: LocalPeer, queue: MergeQueue) -> None:
    home = peer.home
    merged = [
        task
        for task in home.tasks.list_by_queue(queue.id)
        if task.code.merged and has_state(get_task_dir(peer, task.id))
    ]
    for task in merged:
        delete_workspace(get_task_dir(peer, task.id))
    if merged:
        release_unused_commits(peer, open_mirror(peer, queue))


class _Step:
    """One baseline, check or landing, with the task and the queue as they were at its start."""

    def __init__(self, peer: LocalPeer, task: Task, should_stop: Callable[[], bool]) -> None:
        self.task = task
        self._peer = peer
        self._queue: MergeQueue | None = None
        self._is_worker_stopping = should_stop
        self._polled_ms = peer.clock.monotonic_ms()
        self._halt_checked_ms = self._polled_ms
        self._log: Callable[[str], None] = lambda line: None

    def run(self, log: Callable[[str], None]) -> None:
        """Do the next thing that the task needs, and record the result."""
        peer = self._peer
        self._log = log
        if not self._receive_commits() or not self._authorize_commands():
            return
        queue = self._queue
        if queue is None:
            self._check_directory()
        elif merge_state.is_baseline_due(queue, self.task):
            self._run_baseline(queue)
        elif self.task.state == "waiting":
            self._try_task_check(queue)
        else:
            with peer.home.transaction():
                if not merge_state.is_current(peer, queue, self.task):
                    return
                if merge_state.fail_without_predecessor(peer, self.task):
                    return
                self.task = merge_state.update_authors(peer, peer.home.tasks.get(self.task.id))
            self._land(queue, require_mirror(peer, queue))

    def _receive_commits(self) -> bool:
        """Import what other peers have sent for the task, and return whether it can continue."""
        peer = self._peer
        task = self.task
        if lacks_merge_queue(task):
            refresh_queues(peer, may_move=False)
            try:
                join_merge_queue(peer, task)
            except UsageError as error:
                with peer.home.transaction():
                    merge_state.fail_task(peer, task, str(error))
            return False  # The task now belongs under its queue's lock.
        if task.code.queue is not None:
            self._queue = artifacts.unpack_queue(peer, peer.home.merge_queues.get(task.code.queue))
        try:
            self.task = artifacts.unpack_received(peer, task)
        except SomaError as error:
            if task.state != "merging" or isinstance(error, CommitsMissingError):
                raise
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
                peer.home.tasks.update(task.row_id, awaiting_approval=True)
                permissions.request_run_approval(peer, task, decision)
        return False

    def _should_stop(self) -> bool:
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
        return not merge_state.is_current(self._peer, self._queue, self.task)

    def _run_checks(self, queue: MergeQueue, commit: str, task: Task | None) -> checks.CheckResult:
        return checks.run_checks(
            self._peer, queue, commit, task, log=self._log, should_stop=self._should_stop
        )

    def _run_baseline(self, queue: MergeQueue) -> None:
        self._log("--- baseline")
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
            for other in peer.home.tasks.list_by_queue(queue.id)
        ):
            self._log("--- baseline of the task's check")
            # The tip has the task's predecessors, which may have added the program.
            result = self._run_checks(queue, queue.state.tip, self.task)
        failure = ""
        if result.is_task_check and result.status:
            if missing := list_missing_dependencies(queue.path, command, queue.state.config):
                failure = (
                    f"the check failed without the ignored directory {format_paths(missing)},"
                    " which `setup` in .peer.toml must install"
                )
            elif result.status in baselines.CANNOT_RUN_STATUSES:
                failure = result.describe()
        with peer.home.transaction():
            merge_state.record_task_baseline(
                peer, queue, self.task, failure, project(CheckSummary, result)
            )

    def _land(self, queue: MergeQueue, mirror: TaskMirror) -> None:
        peer = self._peer
        task = self.task
        tip = queue.state.tip
        tree = self._merge_result(queue, mirror)
        if tree is None:
            return
        commit = None
        if tree != mirror.git.resolve_tree(tip):
            attempts = peer.home.tasks.list_attempts(task)
            author = (attempts[-1].worker if attempts else "") or peer.address
            message = saved_work.propose_message(peer, mirror, task, tip).format(task.id)
            commit = mirror.git.create_commit(tree, [tip], author, message)
            mirror.keep_commits(queue.id, commit)
        if queue.state.snapshot and commit is None:
            # A task that changes nothing, such as a review, is not to blame for unfinished work.
            setup = queue.state.config.setup if task.options.check else ""
            config = replace(queue.state.config, setup=setup, check="")
            queue = queue._replace(state=replace(queue.state, config=config))
        result = self._run_checks(queue, commit or tip, task)
        commits = [*task.code.landed, commit] if commit else task.code.landed
        summary = saved_work.summarize_changes(mirror, commits)
        check = project(CheckSummary, result, tree=tree) if result.command else None
        if check and commits and not result.is_setup:
            config = queue.state.config
            commands = (config.setup, config.check, task.options.check)
            base = remove_commits(mirror, tip, task.code.landed)
            fingerprint = fingerprint_change(mirror.git, base, tree, commands)
            failed = list_failed_commits(mirror.git, task.code.failed_work)
            # Repeating a timeout would hold up the queue.
            is_repeatable = commit and result.status not in (0, TIMEOUT_STATUS)
            marker = f"{COMMIT_PREFIX}{commit}" if is_repeatable else ""
            if failed and task.code.failed_checks and not (result.status or result.is_flaky):
                result = replace(result, is_flaky=self._passes_on_repeat(queue, mirror, failed[-1]))
            check = replace(check, is_flaky=self._track_failures(result, fingerprint, marker))
            if not result.status:
                runner = BaseRunner(mirror, commands, partial(self._run_variant, queue), self._log)
                check = runner.verify(
                    check, base, commit or tip, self._list_landings(queue, mirror)
                )
                for attempt in failed:
                    check = runner.verify_dropped_tests(check, attempt, commits[-1])
        branch = name_integration_branch(peer.name, queue.state.target)
        metadata = replace(
            saved_work.add_changes(task.result_metadata, summary), branch=branch, check=check
        )
        self._record_verdict(result, commit, metadata)

    def _passes_on_repeat(self, queue: MergeQueue, mirror: TaskMirror, failed: str) -> bool:
        """Return whether a failed commit passes now, so that the later edits were not a fix."""
        # The check's confinement does not account for tasks that have left the branch.
        if mirror.git.run("rev-list", "-1", f"{queue.state.tip}..{failed}^"):
            return False
        self._log("--- the failed attempt again, to see whether it needed the fix")
        return self._run_checks(queue, failed, self.task).is_flaky

    def _run_variant(self, queue: MergeQueue, commit: str, log: Log) -> checks.CheckResult:
        return checks.run_checks(
            self._peer, queue, commit, self.task, log=log, should_stop=self._should_stop
        )

    def _list_landings(self, queue: MergeQueue, mirror: TaskMirror) -> list[Landing]:
        """Return the other tasks' commits on the integration branch, oldest first."""
        owners = {
            commit: other
            for other in self._peer.home.tasks.list_by_queue(queue.id)
            if other.id != self.task.id
            for commit in other.code.landed
        }
        history = mirror.git.run("rev-list", "--reverse", f"{queue.state.root}..{queue.state.tip}")
        return [Landing(owners[commit], commit) for commit in history.split() if commit in owners]

    def _track_failures(self, result: checks.CheckResult, *fingerprints: str) -> bool:
        """Remember work that has failed, and return whether it has passed only on repeat."""
        if result.has_failed_check or result.is_flaky:
            with self._peer.home.transaction():
                merge_state.record_failed_work(self._peer, self.task, fingerprints)
        has_failed = result.is_flaky or fingerprints[0] in self.task.code.failed_work
        return has_failed and not result.status

    def _merge_result(self, queue: MergeQueue, mirror: TaskMirror) -> str | None:
        """Return the tip's tree with the task's work, or None after recording why there is none."""
        peer = self._peer
        task = self.task
        saved = task.code.saved
        root = queue.state.root
        tip = queue.state.tip
        if saved is None:
            return mirror.git.resolve_tree(tip)
        merged_commits = []
        if task.code.is_withdrawn:
            merged_commits = saved_work.list_merged_commits(mirror, task, saved, root)
            is_merged = bool(merged_commits)
        else:
            is_possible = merge_state.may_have_landed_elsewhere(peer, task)
            is_merged = is_possible and saved_work.has_task_commit(mirror, task, root)
        if is_merged:
            with peer.home.transaction():
                merge_state.record_manual_merge(peer, queue, task, merged_commits)
            return None
        result = saved_work.merge_saved_work(mirror, task, saved, tip, root)
        known_conflicts = task.result_metadata.conflicts
        if paths := result.conflicts or list_leftover_markers(
            mirror, tip, result.tree, known_conflicts
        ):
            self._log(f"--- conflict in {format_paths(paths)}")
            with peer.home.transaction():
                merge_state.record_conflict(
                    peer, queue, task, format_paths(paths), has_leftovers=not result.conflicts
                )
            return None
        try:
            if task.code.is_withdrawn or task.code.base != tip:
                self._check_read_only_paths(queue, mirror, result.tree)
        except ChangeRefusedError as error:
            self._log(f"--- {error}")
            with peer.home.transaction():
                merge_state.record_failed_check(peer, queue, task, str(error), None)
            return None
        return result.tree

    def _check_read_only_paths(self, queue: MergeQueue, mirror: TaskMirror, tree: str) -> None:
        """Check a merged tree again, because a newer commit can have added a git filter."""
        folder = get_task_dir(self._peer, self.task.id)
        rules = mirror.read_rules()
        with open_staging_repository(folder, infer_object_format(tree), rules, mirror) as staging:
            repository = find_user_repository(queue)
            check_read_only_paths(staging, queue.state.tip, tree, [queue.state.root], repository)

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
                self._peer, self.task, directory, log=self._log, should_stop=self._should_stop
            )
            # The next attempt starts with any files that the check has left behind.
            is_flaky = self._track_failures(result, fingerprint, fingerprint_directory(directory))
            metadata = replace(metadata, check=project(CheckSummary, result, is_flaky=is_flaky))
        self._record_verdict(result, None, metadata)

    def _record_verdict(
        self, result: checks.CheckResult, commit: str | None, metadata: ResultMetadata
    ) -> None:
        peer = self._peer
        with peer.home.transaction():
            if result.status:
                reason = result.describe()
                merge_state.record_failed_check(peer, self._queue, self.task, reason, metadata)
            else:
                merge_state.record_landing(peer, self._queue, self.task, commit, metadata)
