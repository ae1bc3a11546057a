"""An attempt at a task with a repository: its checkout, its setup and its saved work."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from peer.coding.code.attempts.commit_proposal import select_proposal
from peer.coding.code.attempts.prompt import UNCOMMITTED_DIFF, describe_workspace
from peer.coding.code.attempts.unfinished import (
    build_question,
    combine_results,
    describe_reminder,
    find_shortfall,
)
from peer.coding.code.git.snapshot import Confine, run_unconfined
from peer.coding.code.git.task_commits import add_changes, limit_file_list, summarize_changes
from peer.coding.code.merging.diff import read_commit_patch
from peer.coding.code.workspace import setup, worktree
from peer.coding.code.workspace.checkout import detach_git_directory
from peer.coding.code.workspace.cleanup import make_room_for_workspace
from peer.coding.code.workspace.home import prepare_additions
from peer.coding.code.workspace.runner import (
    AccessNeededError,
    CheckBlockedError,
    CheckStoppedError,
    CommandRunner,
)
from peer.coding.code.workspace.setup import list_modified_paths
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.git.read_only import ChangeRefusedError
from peer.coding.tasks.lifecycle.methods import (
    uses_agent,
)
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.policy import permissions
from peer.coding.tasks.repository.repositories import (
    has_saved_changes,
    open_mirror,
)
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import NO_METADATA, ResultMetadata, TaskAttempt
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.transfer.artifacts import unpack_received
from peer.coding.tasks.turns.task_records import select_registries
from peer.coding.tasks.wire.tasks import PLAN
from peer.coding.tasks.worker.attempt import SETUP_OUTPUT, Attempt
from peer.coding.tasks.worker.prompt import REVIEWED_DIFF
from peer.engines.interface.engine import Engine
from peer.engines.sandbox.launch import offline_prefix
from peer.engines.sandbox.policy import (
    SandboxAdditions,
)
from peer.home.storage.paths import write_private
from soma_protocol import HOUR_MS
from soma_protocol.errors import SomaError
from soma_protocol.records import replace


class RepositoryAttempt(Attempt):
    """An attempt whose workspace is a checkout, and whose work is saved as a commit."""

    def prepare_workspace(self) -> bool:
        """Bring the checkout to the attempt's base; return whether the saved work conflicts."""
        make_room_for_workspace(self.peer, self.task)
        with self._confine_snapshot() as confine:
            prepared = worktree.prepare_workspace(self.peer, self.task, confine)
        self.remarks += describe_workspace(prepared)
        return bool(prepared.marked_conflicts or prepared.unmarked_conflicts)

    def prepare_inputs(self) -> None:
        """Add the change that a task is about to its inputs, for an agent that cannot run git."""
        super().prepare_inputs()
        task = self.task
        queue = self.peer.home[MergeQueueStore].find(task.code.queue)
        if queue is None:
            return
        if task.origin.review_of and task.code.base:
            name, commit = REVIEWED_DIFF, task.code.base
        elif queue.state.snapshot:
            name, commit = UNCOMMITTED_DIFF, queue.state.root
        else:
            return
        patch = read_commit_patch(open_mirror(self.peer, queue), commit)
        write_private(os.path.join(self.inputs_directory, name), patch.encode())

    def run_setup(self) -> AttemptOutcome | None:
        """Run the repository's setup, and record the files with which the agent starts."""
        if (failure := self._run_setup_command()) is not None:
            return failure
        with self._confine_snapshot() as confine:
            worktree.save_setup_changes(self.peer, self.task, confine)
        worktree.mark_unsaved(self.folder)
        return None

    def _run_setup_command(self) -> AttemptOutcome | None:
        """Copy files into the workspace and run the repository's setup.

        Returns:
            An outcome if the agent must not start. It starts despite a failed setup if its own work
            may be the cause, or if the user has skipped the baseline.
        """
        queue = self.peer.home[MergeQueueStore].find(self.task.code.queue)
        if queue is None or self.task.method == PLAN:  # A broken setup must not prevent planning.
            return None
        # Another peer can replace the queue's commands after the attempt was authorized.
        if self.task.is_foreign and (
            permissions.find_missing_approval(self.peer, self.task)
            or self.peer.home[MergeQueueStore].get(queue.id).state.config != queue.state.config
        ):
            error = "the repository's setup or check has changed since the attempt was approved"
            return AttemptOutcome(error=error, retry_at_ms=0)
        interruption = None

        def should_stop() -> bool:
            nonlocal interruption
            interruption = self.check_interrupt()
            return interruption is not None

        runner = CommandRunner(
            peer=self.peer,
            name=self.name,
            lock_fd=self.lock_fd,
            sandbox_mode=self.sandbox_mode,
            is_trusted=self.is_trusted,
            timeout_minutes=queue.state.config.timeout,
            log=self.write_log,
            should_stop=should_stop,
            registries=select_registries(self.peer, [self.task]),
            monitor=self.monitor,
        )
        try:
            state = worktree.load_state(self.folder)
            assert state is not None
            with self._confine_snapshot() as confine:
                result = setup.run_setup(
                    runner, queue, self.task, state.commit, confine, base=state.base
                )
        except CheckStoppedError:
            return interruption
        except CheckBlockedError as error:
            return AttemptOutcome(
                error=str(error),
                reason_code="access_needed" if isinstance(error, AccessNeededError) else "",
                retry_at_ms=self.peer.clock.wall_ms() + HOUR_MS,
            )
        except (OSError, SomaError) as error:
            self.failure = error
            return AttemptOutcome(error=f"cannot set up the working directory: {error}")
        self.refusals += result.refusals
        if result.status == 0:
            return None
        if self.monitor.exceeded or (
            queue.state.baseline != "skipped" and not has_saved_changes(self.peer, queue, self.task)
        ):
            return AttemptOutcome(error=result.describe())
        Path(self.inputs_directory, SETUP_OUTPUT).write_bytes(result.output.encode())
        return None

    def save_after_cancellation(self, metadata: ResultMetadata) -> AttemptOutcome:
        """Save the checkout as a commit, unless another worker has continued the task since."""
        outcome = AttemptOutcome(metadata=metadata)
        state = worktree.load_state(self.folder)
        latest = self.task.code.saved or ""
        if not (state and state.commit and latest in (state.source, state.saved or state.source)):
            return outcome
        self.task = unpack_received(self.peer, self.task)
        return self.save_workspace(outcome, was_refused=True)

    def save_workspace(self, outcome: AttemptOutcome, *, was_refused: bool) -> AttemptOutcome:
        """Save the working directory as a commit, and describe that in the outcome's metadata."""
        peer, task, metadata = self.peer, self.task, outcome.metadata
        if task.discards_changes:
            return self._discard_changes(outcome)
        with self._confine_snapshot() as confine:
            saved, state = worktree.save_workspace(peer, task, confine)
        with peer.home.transaction():
            current = peer.home[TaskStore].get_by_row_id(task.row_id)
            is_same_attempt = (current.term, current.attempt) == (task.term, task.attempt)
            if is_same_attempt and current.state == task.state and not current.carried_term:
                peer.home[TaskStore].set_code(current, replace(current.code, saved=saved))
        # After a crash in a further turn, the checkout must be recognised as the latest work.
        self.task = task._replace(code=replace(task.code, saved=saved))
        mirror = open_mirror(peer, peer.home[MergeQueueStore].get(task.code.queue))
        if task.options.is_remote:
            metadata = replace(metadata, saved_queue=task.code.queue, saved_commit=saved)
        may_refuse = not (was_refused or outcome.error or outcome.question)
        may_refuse &= uses_agent(peer, task.method)
        message = select_proposal(self, metadata.commit_message, may_refuse=may_refuse)
        metadata = replace(
            add_changes(metadata, summarize_changes(mirror, [saved])),
            commit_message=message,
            omitted=state.reserved_paths or metadata.omitted,
            changed_by_setup=format_paths(list_modified_paths(self.folder))
            or metadata.changed_by_setup,
            conflicts=limit_file_list(state.conflicts) or metadata.conflicts,
            unmarked_conflicts=limit_file_list(state.unmarked_conflicts)
            or metadata.unmarked_conflicts,
        )
        return replace(outcome, metadata=metadata)

    def _discard_changes(self, outcome: AttemptOutcome) -> AttemptOutcome:
        """Delete the checkout of a report, and name any changed files at the end of its result."""
        mirror = open_mirror(self.peer, self.peer.home[MergeQueueStore].get(self.task.code.queue))
        try:
            with self._confine_snapshot() as confine:
                saved, _ = worktree.save_workspace(self.peer, self.task, confine)
            changed = format_paths(summarize_changes(mirror, [saved]).paths)
        except ChangeRefusedError:
            changed = "the repository"
        self.delete_workspace()
        if not (changed and outcome.result):
            return outcome
        note = f"[This task is a report, so its changes to {changed} were discarded.]"
        return replace(outcome, result=f"{outcome.result}\n\n{note}")

    def delete_workspace(self) -> None:
        """Delete the checkout and its state."""
        worktree.delete_workspace(self.folder)

    def remind_if_unfinished(
        self, first: AttemptOutcome, run_again: Callable[[str], AttemptOutcome]
    ) -> AttemptOutcome:
        """Remind the agent once if it stops short of a result, then ask the submitter."""
        task = self.task
        is_result = not (first.error or first.question or first.metadata.gave_up)
        if not is_result or not uses_agent(self.peer, task.method):
            return first
        if task.options.reports_on_repository and first.ending == "cut_off":
            return build_question("cut_off", "", [self.mask_secrets(first)])
        # Plans, reviews and reports have no checkout at this point.
        state = worktree.load_state(self.folder)
        earlier = self._list_earlier_attempts()
        if state is None or (shortfall := find_shortfall(first, state, earlier)) is None:
            return first
        self.write_log(f"--- reminding the agent to finish ({shortfall.replace('_', ' ')})")
        self.store_result(None, NO_METADATA)
        proposal = replace(task.result_metadata, commit_message=first.metadata.commit_message)
        self.task = task._replace(result_metadata=proposal)  # The agent need not repeat it.
        reminder = describe_reminder(shortfall, state)
        second = self.check_interrupt() or run_again(reminder)
        if second.retry_at_ms is not None or second.question or second.metadata.gave_up:
            return second
        state = worktree.load_state(self.folder) or state
        if second.error:  # The first turn's words matter more than, say, an exhausted budget.
            if state.has_unsaved_work:
                return second
            if second.metadata.stat is None:
                second = replace(second, metadata=first.metadata)
        remaining = find_shortfall(second, state, earlier, reminded_of=shortfall)
        if remaining is None:
            return combine_results(first, second)
        # A secret would no longer be recognised once the text has been shortened.
        return build_question(
            remaining, state.stray_work, [self.mask_secrets(turn) for turn in (first, second)]
        )

    def _list_earlier_attempts(self) -> list[TaskAttempt]:
        """Return the earlier attempts, with `rejected` for those sent back after they landed."""
        task = self.task
        # Any other cause of a further attempt has withdrawn the task's commits.
        return [
            other._replace(outcome="rejected")
            if other.outcome == "landed" and task.code.landed
            else other
            for other in self.peer.home[TaskStore].list_attempts(task)
            if other.attempt < task.attempt
        ]

    def _prepare_sandbox_additions(self) -> SandboxAdditions:
        queue = self.peer.home[MergeQueueStore].get(self.task.code.queue)
        return prepare_additions(self.peer, queue, setup.locate_workspace(self.folder))

    @contextmanager
    def place_git_directory(self, engine: Engine) -> Iterator[None]:
        """Keep the git directory where an engine needs it. No sandbox may be running yet."""
        is_protected = self.sandbox_mode == "on" and engine.protects_git_directory
        # An agent without a shell must not configure programs with its file tools either.
        if not (is_protected or self.sandbox_mode == "no-shell"):
            yield
            return
        with detach_git_directory(setup.locate_workspace(self.folder)) as git_directory:
            self._detached_git_directory = git_directory
            try:
                yield
            finally:
                self._detached_git_directory = None

    @contextmanager
    def _confine_snapshot(self) -> Iterator[Confine]:
        """Yield the function that confines git while it reads the agent's working directory."""
        with ExitStack() as stack:

            def confine(readable: Sequence[str], writable: Sequence[str]) -> Sequence[str]:
                sandbox = stack.enter_context(self.open_sandbox())
                assert sandbox is not None
                return offline_prefix(sandbox, readable, writable)

            yield confine if self.sandbox_mode == "on" else run_unconfined
