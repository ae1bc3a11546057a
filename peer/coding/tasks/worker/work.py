"""Prepare the directory of an attempt, run its agent or command, and save the work.

In a repository, the work of every attempt is saved, even after a question or an error. A change
that cannot be saved, or an invalid plan, goes back to the agent within the same attempt, so it
never leaves this machine. So does a turn that ends short of a result. Checks are left to the merge
queue of the task's coordinator.

A cancellation ends the attempt at once. A worker then claims the task again, only to save it.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial

from peer.coding.tasks.git.read_only import ChangeRefusedError
from peer.coding.tasks.lifecycle.kept_work import get_attempt_code
from peer.coding.tasks.lifecycle.methods import uses_agent
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.lifecycle.updates import truncate_for_message
from peer.coding.tasks.repository.repositories import (
    join_merge_queue,
    lacks_merge_queue,
)
from peer.coding.tasks.storage.rows import NO_METADATA
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.agent_plan import extract_plan, parse_agent_plan
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.task_paths import RESULT_DIR
from peer.coding.tasks.transfer import artifacts, attempt_logs
from peer.coding.tasks.transfer.commit_transfer import CommitsMissingError
from peer.coding.tasks.wire.task_messages import MAX_LACKS, Lack
from peer.coding.tasks.wire.tasks import PLAN
from peer.coding.tasks.worker.attempt import Attempt
from peer.coding.tasks.worker.fault_handling import (
    attribute_outcome,
    discard_oversized_work,
    repeat_after_faults,
)
from peer.coding.tasks.worker.prompt import describe_refusal
from peer.engines import wire as engine_wire
from peer.home.storage.paths import make_private_folder, write_private
from peer.home.text import one_line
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
        if interruption := attempt.check_interrupt():
            return interruption
    except CommitsMissingError as error:
        return AttemptOutcome(error=str(error), retry_at_ms=peer.clock.wall_ms() + HOUR_MS)
    except (OSError, SomaError) as error:
        return attribute_outcome(attempt, _describe_error(attempt, error))
    outcome = _run_until_finished(attempt, work)
    if attempt.task.is_coordinated_here and attempt.task.is_own:
        return outcome
    try:
        outcome = _preserve(attempt, outcome, _attach_long_result)
        return _preserve(attempt, outcome, _pack_result) if attempt.task.is_replica else outcome
    except (OSError, SomaError) as error:
        return outcome if outcome.error else _describe_error(attempt, error)


def save_cancelled_work(attempt: Attempt) -> AttemptOutcome:
    """Save and pack the files of a cancelled task without running it. An error names the rest."""
    peer = attempt.peer
    store = peer.home[TaskStore]
    try:
        outcome = attempt.save_after_cancellation(attempt.task.result_metadata)
        if outcome.metadata.changed or outcome.metadata.files:
            sandbox = attempt.weakest_sandbox_mode()
            outcome = replace(outcome, metadata=replace(outcome.metadata, sandbox=sandbox))
        task = store.get_by_row_id(attempt.task.row_id)._replace(result_metadata=outcome.metadata)
        if task.is_replica and task.is_saving:
            with peer.home.transaction():
                store.update(task.row_id, result_metadata=outcome.metadata)
            packed = artifacts.pack_artifacts(peer, task, task.coordinator, "result")
            outcome = replace(outcome, metadata=replace(outcome.metadata, packed=packed))
    except (OSError, SomaError) as error:
        problem = f"its work was not saved: {error}"
        outcome = AttemptOutcome(error=problem, metadata=attempt.task.result_metadata)
    return attempt.mask_secrets(replace(outcome, error=one_line(outcome.error, 300)))


def _run_until_finished(attempt: Attempt, work: Work) -> AttemptOutcome:
    run = partial(_run_until_saved, attempt, work)
    outcome = attribute_outcome(attempt, attempt.remind_if_unfinished(run(), run))
    return _add_refusals(attempt, attempt.mask_secrets(outcome))


def _add_refusals(attempt: Attempt, outcome: AttemptOutcome) -> AttemptOutcome:
    """Add an attempt's refusals to its metadata. After a success, only refused hosts matter."""
    has_failed = outcome.error or outcome.question or outcome.metadata.gave_up
    relevant = [refusal for refusal in attempt.refusals if has_failed or refusal.kind == "host"]
    refusals = tuple(dict.fromkeys(relevant))[: engine_wire.MAX_REFUSALS]
    if outcome.error:  # The metadata of such an outcome is not stored.
        task = attempt.peer.home[TaskStore].get_by_row_id(attempt.task.row_id)
        if refusals != task.result_metadata.refusals:
            attempt.store_result(task.result, replace(task.result_metadata, refusals=refusals))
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
    store = partial(attempt.store_result, result, outcome.metadata)
    return repeat_after_faults(
        attempt.peer, attempt.task, partial(step, attempt, outcome), on_fault=store
    )


def _describe_error(attempt: Attempt, error: Exception) -> AttemptOutcome:
    attempt.failure = error
    is_permanent = isinstance(error, UsageError)
    return AttemptOutcome(error=one_line(str(error), 500), is_permanent=is_permanent)


def _run_until_saved(attempt: Attempt, work: Work, reminder: str = "") -> AttemptOutcome:
    """Run the agent again for as long as its change is refused, up to `MAX_REFUSALS` times."""
    refusal = ""
    for _ in range(MAX_REFUSALS):
        try:
            outcome = _prepare_directory(
                attempt, describe_refusal(refusal) if refusal else reminder
            )
            if outcome is None and (failure := attempt.run_setup()) is not None:
                return failure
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
        attempt.store_result(None, NO_METADATA)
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
    if attempt.prepare_workspace() and is_finished:
        is_finished = False
        attempt.store_result(None, NO_METADATA)
    attempt.prepare_inputs()
    if is_finished:
        return AttemptOutcome(result=task.result or "", metadata=task.result_metadata)
    return None


def _save_work(attempt: Attempt, outcome: AttemptOutcome, *, was_refused: bool) -> AttemptOutcome:
    """Save the working directory, and complete the metadata."""
    peer = attempt.peer
    task = attempt.task
    metadata = outcome.metadata
    if uses_agent(peer, task.method) and metadata.sandbox is None:
        metadata = replace(metadata, sandbox=attempt.weakest_sandbox_mode())
    if uses_agent(peer, task.method):
        metadata = replace(metadata, lacks=_limit_lacks(attempt.lacks))
    outcome = replace(outcome, metadata=metadata)
    if task.is_auxiliary:
        attempt.delete_workspace()
        if task.method == PLAN and not (outcome.error or outcome.question or metadata.gave_up):
            outcome = replace(outcome, result=_validate_draft(attempt, outcome.result))
        return outcome
    return attempt.save_workspace(outcome, was_refused=was_refused)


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
    if not attempt.store_result(result, metadata):
        return outcome
    task = peer.home[TaskStore].get_by_row_id(attempt.task.row_id)
    if task.carried_term:  # The new coordinator lacks its base, and gets a late report.
        return outcome
    packed = artifacts.pack_artifacts(peer, task, task.coordinator, "result")
    outcome = replace(outcome, metadata=replace(metadata, packed=packed))
    attempt.store_result(result, outcome.metadata)
    return outcome
