"""Prepare the directory of an attempt, run its agent or command, and save the work.

In a repository, the work of every attempt is saved, even after a question or an error. A change
that cannot be saved, or an invalid plan, goes back to the agent within the same attempt, so it
never leaves this machine. So does a turn that ends short of a result
(`peer.extensions.code.attempts.unfinished`). Checks are left to the merge queue of the task's
coordinator.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial

from peer.extensions.code.attempts.commit_proposal import select_proposal
from peer.extensions.code.attempts.unfinished import (
    build_question,
    combine_results,
    describe_reminder,
    find_shortfall,
)
from peer.extensions.code.merging.diff import read_commit_patch
from peer.extensions.code.workspace import worktree
from peer.extensions.code.workspace.setup import list_modified_paths
from peer.extensions.engines import wire as engine_wire
from peer.extensions.tasks.git.path_text import format_paths
from peer.extensions.tasks.git.read_only import ChangeRefusedError
from peer.extensions.tasks.git.saved_work import add_changes, limit_file_list, summarize_changes
from peer.extensions.tasks.lifecycle.kept_work import get_attempt_code
from peer.extensions.tasks.lifecycle.methods import uses_agent
from peer.extensions.tasks.lifecycle.outcome import AttemptOutcome
from peer.extensions.tasks.lifecycle.updates import truncate_for_message
from peer.extensions.tasks.repository.repositories import (
    join_merge_queue,
    lacks_merge_queue,
    open_mirror,
)
from peer.extensions.tasks.storage.merge_queues import MergeQueueStore
from peer.extensions.tasks.storage.rows import NO_METADATA, ResultMetadata, TaskAttempt
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.submission.agent_plan import extract_plan, parse_agent_plan
from peer.extensions.tasks.submission.request import NewTask
from peer.extensions.tasks.task_paths import RESULT_DIR
from peer.extensions.tasks.transfer import artifacts, attempt_logs
from peer.extensions.tasks.transfer.commit_transfer import CommitsMissingError
from peer.extensions.tasks.wire.task_messages import MAX_LACKS, Lack
from peer.extensions.tasks.wire.tasks import PLAN
from peer.extensions.tasks.worker.adopted_work import deliver_adopted_work
from peer.extensions.tasks.worker.attempt import Attempt
from peer.extensions.tasks.worker.fault_handling import (
    attribute_outcome,
    discard_oversized_work,
    repeat_after_faults,
)
from peer.extensions.tasks.worker.prompt import (
    REVIEWED_DIFF,
    UNCOMMITTED_DIFF,
    describe_refusal,
    describe_workspace,
)
from peer.extensions.tasks.workspace.cleanup import make_room_for_workspace
from peer.kernel.base.text import one_line
from peer.kernel.storage.paths import make_private_folder, write_private
from peer.trust.governance.own_secrets import mask_own_secrets
from soma_protocol import HOUR_MS
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace

MAX_REFUSALS = 3  # Per attempt. The task then fails.
_FULL_RESULT_FILE = "whole-result.txt"  # Attached if the result is too long for a message.

Work = Callable[[Attempt], AttemptOutcome]


def run_and_save(attempt: Attempt, work: Work) -> AttemptOutcome:
    """Prepare a task's inputs and working directory, call `work`, and save what it has produced."""
    peer = attempt.peer
    try:
        task = artifacts.unpack_received(peer, attempt.task)
        attempt_logs.mark_attempt_start(
            attempt.folder, attempt_logs.name_attempt(attempt.task.term, attempt.task.attempt)
        )
        if lacks_merge_queue(task):
            task = join_merge_queue(peer, task)
        attempt.task = attempt.task._replace(code=get_attempt_code(peer, task))
        if (interruption := attempt.check_interrupt()) is None:
            adopted = repeat_after_faults(
                peer, attempt.task, partial(deliver_adopted_work, attempt)
            )
        elif peer.home[TaskStore].get(task.id).is_stopping and worktree.load_state(attempt.folder):
            # A worker that died may have left the files for which the user is waiting.
            _prepare_directory(attempt, "")
            adopted = _save_work(attempt, interruption, was_refused=False)
        else:
            return interruption
    except CommitsMissingError as error:
        return AttemptOutcome(error=str(error), retry_at_ms=peer.clock.wall_ms() + HOUR_MS)
    except (OSError, SomaError) as error:
        return attribute_outcome(attempt, _describe_error(attempt, error))
    outcome = adopted or _add_refusals(
        attempt,
        _mask_secrets(attempt, attribute_outcome(attempt, _run_until_finished(attempt, work))),
    )
    if attempt.task.is_coordinated_here and attempt.task.is_own:
        return outcome
    try:
        outcome = _preserve(attempt, outcome, _attach_long_result)
        return _preserve(attempt, outcome, _pack_result) if attempt.task.is_replica else outcome
    except (OSError, SomaError) as error:
        return outcome if outcome.error else _describe_error(attempt, error)


def _add_refusals(attempt: Attempt, outcome: AttemptOutcome) -> AttemptOutcome:
    """Add an attempt's refusals to its metadata. After a success, only refused hosts matter."""
    has_failed = outcome.error or outcome.question or outcome.metadata.gave_up
    relevant = [refusal for refusal in attempt.refusals if has_failed or refusal.kind == "host"]
    refusals = tuple(dict.fromkeys(relevant))[: engine_wire.MAX_REFUSALS]
    if outcome.error:  # The metadata of such an outcome is not stored.
        task = attempt.peer.home[TaskStore].get_by_row_id(attempt.task.row_id)
        if refusals != task.result_metadata.refusals:
            _store_result(attempt, task.result, replace(task.result_metadata, refusals=refusals))
    return replace(outcome, metadata=replace(outcome.metadata, refusals=refusals))


def _preserve(
    attempt: Attempt,
    outcome: AttemptOutcome,
    step: Callable[[Attempt, AttemptOutcome], AttemptOutcome],
) -> AttemptOutcome:
    """Run a step that saves or packs an outcome. A finished agent's outcome outlasts any fault."""
    if outcome.error:
        return step(attempt, outcome)
    # If the repair includes a reboot, the next worker finds the result and only saves it.
    result = None if outcome.question else outcome.result
    store = partial(_store_result, attempt, result, outcome.metadata)
    return repeat_after_faults(
        attempt.peer, attempt.task, partial(step, attempt, outcome), on_fault=store
    )


def _describe_error(attempt: Attempt, error: Exception) -> AttemptOutcome:
    attempt.failure = error
    is_permanent = isinstance(error, UsageError)
    return AttemptOutcome(error=one_line(str(error), 500), is_permanent=is_permanent)


def _mask_secrets(attempt: Attempt, outcome: AttemptOutcome) -> AttemptOutcome:
    """Mask a command's output or an agent's last message, which no tool has checked."""
    return replace(
        outcome,
        result=mask_own_secrets(attempt.peer, outcome.result),
        error=mask_own_secrets(attempt.peer, outcome.error),
        question=mask_own_secrets(attempt.peer, outcome.question),
    )


def _run_until_finished(attempt: Attempt, work: Work) -> AttemptOutcome:
    """Remind a repository's agent once if it stops short of a result, then ask the submitter."""
    first = _run_until_saved(attempt, work)
    task = attempt.task
    is_result = not (first.error or first.question or first.metadata.gave_up)
    if not is_result or not uses_agent(attempt.peer, task.method):
        return first
    # Plans, reviews and tasks without a repository have no checkout at this point.
    state = worktree.load_state(attempt.folder)
    earlier = _list_earlier_attempts(attempt)
    if state is None or (shortfall := find_shortfall(first, state, earlier)) is None:
        return first
    attempt.write_log(f"--- reminding the agent to finish ({shortfall.replace('_', ' ')})")
    _store_result(attempt, None, NO_METADATA)
    proposal = replace(task.result_metadata, commit_message=first.metadata.commit_message)
    attempt.task = task._replace(result_metadata=proposal)  # The agent need not repeat it.
    reminder = describe_reminder(shortfall, state)
    second = attempt.check_interrupt() or _run_until_saved(attempt, work, reminder)
    if second.retry_at_ms is not None or second.question or second.metadata.gave_up:
        return second
    state = worktree.load_state(attempt.folder) or state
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
        remaining, state, [_mask_secrets(attempt, turn) for turn in (first, second)]
    )


def _list_earlier_attempts(attempt: Attempt) -> list[TaskAttempt]:
    """Return a task's earlier attempts, with `rejected` for those sent back after they landed."""
    task = attempt.task
    # Any other cause of a further attempt has withdrawn the task's commits.
    return [
        other._replace(outcome="rejected")
        if other.outcome == "landed" and task.code.landed
        else other
        for other in attempt.peer.home[TaskStore].list_attempts(task)
        if other.attempt < task.attempt
    ]


def _run_until_saved(attempt: Attempt, work: Work, reminder: str = "") -> AttemptOutcome:
    """Run the agent again for as long as its change is refused, up to `MAX_REFUSALS` times."""
    refusal = ""
    for _ in range(MAX_REFUSALS):
        try:
            outcome = _prepare_directory(
                attempt, describe_refusal(refusal) if refusal else reminder
            )
            if outcome is None:
                if (failure := attempt.run_setup()) is not None:
                    return failure
                if attempt.task.options.repo:
                    with attempt.confine_snapshot() as confine:
                        worktree.save_setup_changes(attempt.peer, attempt.task, confine)
                worktree.mark_unsaved(attempt.folder)
        except (OSError, SomaError) as error:
            return _describe_error(attempt, error)
        outcome = outcome or _find_kept_submission(attempt) or work(attempt)
        if discard_oversized_work(attempt):
            return AttemptOutcome(error="the attempt filled the disk")
        try:
            return _preserve(attempt, outcome, partial(_save_work, was_refused=bool(refusal)))
        except ChangeRefusedError as error:
            attempt.write_log(f"--- {error}")
            if outcome.error:
                return outcome
            refusal = str(error)
        except (OSError, SomaError) as error:
            return outcome if outcome.error else AttemptOutcome(error=one_line(str(error), 300))
        _store_result(attempt, None, NO_METADATA)
    return AttemptOutcome(error=refusal, is_permanent=True)


def _find_kept_submission(attempt: Attempt) -> AttemptOutcome | None:
    """Return the question or result that the agent submitted before its worker died."""
    if attempt.task.question is None and attempt.task.result is None:
        return None
    task = attempt.peer.home[TaskStore].get_by_row_id(attempt.task.row_id)
    if task.question is None and task.result is None:
        return None
    return AttemptOutcome(
        result=task.result or "", question=task.question or "", metadata=task.result_metadata
    )


def _prepare_directory(attempt: Attempt, correction: str) -> AttemptOutcome | None:
    """Prepare the inputs and the workspace. Return the result if the agent has finished already."""
    task = attempt.task
    # If there is already a result, only saving it was interrupted.
    is_finished = task.result is not None and not correction
    attempt.remarks = [correction] if correction else []
    if task.options.repo:
        make_room_for_workspace(attempt.peer, task)
        with attempt.confine_snapshot() as confine:
            prepared = worktree.prepare_workspace(attempt.peer, task, confine)
        attempt.remarks += describe_workspace(prepared)
        if is_finished and (prepared.marked_conflicts or prepared.unmarked_conflicts):
            is_finished = False
            _store_result(attempt, None, NO_METADATA)
    attempt.prepare_inputs()
    _write_diff(attempt)
    if is_finished:
        return AttemptOutcome(result=task.result or "", metadata=task.result_metadata)
    return None


def _write_diff(attempt: Attempt) -> None:
    """Add the change that a task is about to its inputs, for an agent that cannot run git."""
    task = attempt.task
    queue = attempt.peer.home[MergeQueueStore].find(task.code.queue)
    if queue is None:
        return
    if task.origin.review_of and task.code.base:
        name, commit = REVIEWED_DIFF, task.code.base
    elif queue.state.snapshot:
        name, commit = UNCOMMITTED_DIFF, queue.state.root
    else:
        return
    patch = read_commit_patch(open_mirror(attempt.peer, queue), commit)
    write_private(os.path.join(attempt.inputs_directory, name), patch.encode())


def _save_work(attempt: Attempt, outcome: AttemptOutcome, *, was_refused: bool) -> AttemptOutcome:
    """Save the working directory of a task with a repository, and complete the metadata."""
    peer = attempt.peer
    task = attempt.task
    metadata = outcome.metadata
    if uses_agent(peer, task.method) and metadata.sandbox is None:
        metadata = replace(metadata, sandbox=attempt.weakest_sandbox_mode())
    if uses_agent(peer, task.method):
        metadata = replace(metadata, lacks=_limit_lacks(attempt.lacks))
    if task.discards_changes:
        worktree.delete_workspace(attempt.folder)
        if task.method == PLAN and not (outcome.error or outcome.question or metadata.gave_up):
            outcome = replace(outcome, result=_validate_draft(attempt, outcome.result))
    elif task.options.repo:
        with attempt.confine_snapshot() as confine:
            saved, state = worktree.save_workspace(peer, task, confine)
        with peer.home.transaction():
            current = peer.home[TaskStore].get_by_row_id(task.row_id)
            is_same_attempt = (current.term, current.attempt) == (task.term, task.attempt)
            if is_same_attempt and current.state == "running" and not current.carried_term:
                peer.home[TaskStore].set_code(current, replace(current.code, saved=saved))
        # After a crash in a further turn, the checkout must be recognised as the latest work.
        attempt.task = task._replace(code=replace(task.code, saved=saved))
        mirror = open_mirror(peer, peer.home[MergeQueueStore].get(task.code.queue))
        if task.options.is_remote:
            metadata = replace(metadata, saved_queue=task.code.queue, saved_commit=saved)
        may_refuse = not (was_refused or outcome.error or outcome.question)
        may_refuse &= uses_agent(peer, task.method)
        message = select_proposal(
            attempt, metadata.commit_message, state.agent_messages, may_refuse=may_refuse
        )
        metadata = replace(
            add_changes(metadata, summarize_changes(mirror, [saved])),
            commit_message=message,
            omitted=state.reserved_paths or metadata.omitted,
            changed_by_setup=format_paths(list_modified_paths(attempt.folder))
            or metadata.changed_by_setup,
            conflicts=limit_file_list(state.conflicts) or metadata.conflicts,
            unmarked_conflicts=limit_file_list(state.unmarked_conflicts)
            or metadata.unmarked_conflicts,
        )
    return replace(outcome, metadata=metadata)


def _limit_lacks(lacks: list[Lack]) -> tuple[Lack, ...]:
    unique = tuple(dict.fromkeys(lacks))
    if len(unique) <= MAX_LACKS:
        return unique
    return (*unique[: MAX_LACKS - 1], Lack("limit", "further items", "see the task's log"))


def _validate_draft(attempt: Attempt, answer: str) -> str:
    """Return the plan in an agent's answer, or raise ChangeRefusedError with its first mistake."""
    task = attempt.task
    request = NewTask(task.text, options=task.options)
    try:
        source = extract_plan(answer)
        parse_agent_plan(attempt.peer, source, request, submitter=task.submitter)
    except UsageError as error:
        raise ChangeRefusedError(one_line(str(error), 500)) from error
    return source


def _attach_long_result(attempt: Attempt, outcome: AttemptOutcome) -> AttemptOutcome:
    """Add a result to the result files if a message to another peer may have to shorten it."""
    result = outcome.result
    if outcome.error or outcome.question or truncate_for_message(result) == result:
        return outcome
    folder = os.path.join(attempt.folder, RESULT_DIR)
    make_private_folder(folder)
    write_private(os.path.join(folder, _FULL_RESULT_FILE), result.encode())
    files = tuple(dict.fromkeys([*outcome.metadata.files, _FULL_RESULT_FILE]))
    return replace(outcome, metadata=replace(outcome.metadata, files=files))


def _pack_result(attempt: Attempt, outcome: AttemptOutcome) -> AttemptOutcome:
    """Store the files, commits and transcript to return to the coordinator, even after an error."""
    peer = attempt.peer
    metadata = replace(outcome.metadata, packed=())
    result = None if outcome.error or outcome.question else outcome.result
    if not _store_result(attempt, result, metadata):
        return outcome
    task = peer.home[TaskStore].get_by_row_id(attempt.task.row_id)
    if task.carried_term:  # It is packed once the new coordinator has chosen its base.
        return outcome
    packed = artifacts.pack_artifacts(peer, task, task.coordinator, "result")
    outcome = replace(outcome, metadata=replace(metadata, packed=packed))
    _store_result(attempt, result, outcome.metadata)
    return outcome


def _store_result(attempt: Attempt, result: str | None, metadata: ResultMetadata) -> bool:
    task = attempt.task
    with attempt.peer.home.transaction():
        return attempt.peer.home[TaskStore].submit_result(task.id, task.attempt, result, metadata)
