"""Apply the outcome of an attempt to its task: finish, fail, pause, or retry with backoff.

Each change is one transaction. The outcome of an attempt that is no longer current changes nothing.
If another peer coordinates the task, the outcome is reported to that peer, which calls the same
function there.

`wire.tasks` defines the state machine, `submit` adds tasks, and `commands` applies the
user's commands.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Unpack

from peer.coding.tasks.budgets import limits
from peer.coding.tasks.git.message_text import remove_invisible
from peer.coding.tasks.lifecycle import kept_work, merge_state
from peer.coding.tasks.lifecycle.credit import credit_verified_result
from peer.coding.tasks.lifecycle.evidence import derive_evidence
from peer.coding.tasks.lifecycle.updates import MAX_LESSON_CHARS, report_to_coordinator
from peer.coding.tasks.storage.lessons import LessonStore
from peer.coding.tasks.storage.rows import (
    AWAITING_SLOT,
    LOCAL_WORKERS,
    NO_METADATA,
    UNASSIGNED,
    ResultMetadata,
    Task,
    TaskChanges,
)
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.task_secrets import open_detector
from peer.coding.tasks.wire import tasks
from peer.coding.tasks.wire.tasks import Event, ReasonCode
from peer.engines.wire import MAX_QUESTION_CHARS
from peer.home.local_peer import LocalPeer
from peer.home.processes.departure import DEPARTURE_REASON
from peer.home.schedule import Schedule, parse_schedule
from peer.home.text import one_line
from peer.trust.governance.squads import is_pool_worker
from soma_protocol import DAY_MS
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

_EMPTY_LESSONS = ("", "-", "n/a", "no", "none", "nothing", "nothing new", "null")
_DECLINE_DELAY_STEP_MS = 2 * 60_000
_MAX_DECLINE_DELAY_MS = 60 * 60_000
_MAX_COOLDOWN_MS = 7 * DAY_MS  # An engine that reports a later reset time is retried anyway.
_TEMPORARY_REASONS: tuple[ReasonCode, ...] = ("engines_paused",)
_UNFINISHED_STATES = ("waiting", "open", "running", "needs_input")  # These have no result.
MAX_INTERRUPTIONS = 20  # A task fails permanently after this many interrupted attempts.
_EVENT_REQUIREMENTS: dict[Event, str] = {
    "cancelled": "only an unfinished or unmerged task can be cancelled",
    "accepted": "only a result that is awaiting review can be accepted",
    "rejected": "only a result that is awaiting review or unmerged can be rejected",
    "answered": "only a task whose agent has asked a question can be answered",
    "retried": "only a failed or cancelled task can be retried",
}


def check_dependencies(method: str, dependencies: Sequence[Task]) -> None:
    """Check that a task with these dependencies could ever start.

    An `aggregate` task may depend on failed tasks, because it reports the missing results.

    Raises:
        UsageError: A dependency is recurring, drafts a plan, has failed or was cancelled.
    """
    for dependency in dependencies:
        if dependency.state == "scheduled":
            raise UsageError(f"task {dependency.id[:8]} is recurring and cannot be a dependency")
        if dependency.method == tasks.PLAN:
            raise UsageError(
                f"task {dependency.id[:8]} only drafts a plan; accept it, and name one of its tasks"
            )
        if method != "aggregate" and dependency.state in ("failed", "cancelled"):
            short_id = dependency.id[:8]
            raise UsageError(
                f"dependency {short_id} has the state {dependency.state}; run `peer task "
                f"retry {short_id}` first"
            )


def next_occurrence_ms(peer: LocalPeer, every: str, after_ms: int) -> int:
    """Return the next time at which a recurring task is due, in Unix milliseconds.

    Args:
        peer: The local peer, whose settings give the time zone.
        every: The task's schedule.
        after_ms: The time after which to search.

    Raises:
        UsageError: The schedule is invalid.
    """
    return Schedule(parse_schedule(every), peer.settings.schedule.zone).next_ms(after_ms)


def finish_attempt(
    peer: LocalPeer, task: Task, result: str, metadata: ResultMetadata = NO_METADATA
) -> bool:
    """Record an attempt's result, and pass it to the merge queue or a review if necessary.

    Args:
        peer: The local peer.
        task: The task as it was when the attempt started.
        result: The result text.
        metadata: The result metadata.

    Returns:
        False if the attempt is no longer current, in which case its result is not accepted.
    """
    if metadata.gave_up:
        return give_up_attempt(peer, task, result, metadata)
    _keep_lesson(peer, task, metadata)
    if _keep_outcome(peer, task, result, metadata, is_question=False):
        return True
    if task.is_replica:
        return end_assignment(peer, task, "result", result, metadata)
    event: Event = task.options.review_event or "done"
    if (task.options.repo or task.options.check) and not task.discards_changes:
        event = "enqueued"
    return _commit_event(peer, task, event, result=result, result_metadata=metadata, reason="")


def give_up_attempt(
    peer: LocalPeer, task: Task, explanation: str, metadata: ResultMetadata = NO_METADATA
) -> bool:
    """Fail an attempt because its agent could not do the task, which counts against the worker.

    Only a squad's task is retried, because only then can another agent be tried.

    Args:
        peer: The local peer.
        task: The task as it was when the attempt started.
        explanation: The agent's text, which is untrusted.
        metadata: The metadata of the saved work.

    Returns:
        False if the attempt is no longer current.
    """
    metadata = replace(metadata, gave_up=False)
    reason = one_line(explanation, 300)
    if task.is_replica:
        return end_assignment(peer, task, "give-up", reason, metadata)
    with peer.home.db.atomic(durable=True):
        current = peer.home[TaskStore].get_by_row_id(task.row_id)
        if (current.state, current.lease_id) != ("running", task.lease_id):
            return False
        peer.home[TaskStore].update(task.row_id, result=None, result_metadata=metadata)
        peer.home[TaskStore].set_outcome(task, "gave_up")
        has_other_workers = task.options.squad and not task.options.on
        return fail_attempt(peer, task, reason, is_permanent=not has_other_workers)


def _commit_event(
    peer: LocalPeer, task: Task, event: Event, **changes: Unpack[TaskChanges]
) -> bool:
    with peer.home.db.atomic(durable=True):
        return peer.home[TaskStore].apply_event(task, event, peer.clock.wall_ms(), **changes)


def _keep_outcome(
    peer: LocalPeer, task: Task, text: str, metadata: ResultMetadata, *, is_question: bool
) -> bool:
    """Keep a local outcome for a later coordinator, and return whether that ends the attempt."""
    if not task.options.is_remote or task.origin.review_of:
        return False
    with peer.home.db.atomic(durable=True):
        return kept_work.keep_outcome(peer, task, text, metadata, is_question=is_question)


def _keep_lesson(peer: LocalPeer, task: Task, metadata: ResultMetadata) -> None:
    """Store the lesson of an attempt, which `lessons` publishes if the result is accepted."""
    worker = metadata.by or ""
    # A worker publishes its own lesson, except that the coordinator does so for a pool worker.
    is_publisher = is_pool_worker(worker) if worker else not is_pool_worker(peer.name)
    if not (task.leaves_lesson and is_publisher):
        return
    visible = remove_invisible(metadata.learned or "")  # A person may have to judge all of it.
    text = one_line(open_detector(peer, task).mask(visible), MAX_LESSON_CHARS)
    # An agent that has only resolved a conflict does not repeat its lesson.
    if not text and (task.attempt - 1, worker, "conflict") in peer.home[TaskStore].list_attempts(
        task
    ):
        text = peer.home[LessonStore].find_text(task.row_id, task.attempt - 1)
    if text and text.lower().strip(" .!()") not in _EMPTY_LESSONS:
        with peer.home.db.atomic():
            peer.home[LessonStore].add(task.row_id, task.attempt, text, worker)


def fail_attempt(peer: LocalPeer, task: Task, reason: str, *, is_permanent: bool = False) -> bool:
    """Record a failed attempt, and retry the task with backoff until its attempts run out.

    Args:
        peer: The local peer.
        task: The task as it was when the attempt started.
        reason: The error to show to the user.
        is_permanent: Whether to fail the task without a retry.

    Returns:
        False if the attempt is no longer current.
    """
    if task.is_replica:
        return end_assignment(peer, task, "error", reason)
    failures = task.failed_attempts + 1
    changes: TaskChanges = {"failed_attempts": failures, "reason": reason}
    now_ms = peer.clock.wall_ms()
    event: Event = "failed permanently"
    if not is_permanent and failures < tasks.MAX_ATTEMPTS:
        event = "failed"
        changes.update({"not_before_ms": now_ms + tasks.retry_backoff_ms(failures), "result": None})
    with peer.home.db.atomic(durable=True):
        return peer.home[TaskStore].apply_event(task, event, now_ms, **changes)


def fail_at_limit(peer: LocalPeer, task: Task, reason: str) -> bool:
    """Fail a task that has exceeded a limit, so that it does not exhaust one machine after another.

    Returns:
        False if the attempt is no longer current.
    """
    if task.is_replica:
        return end_assignment(peer, task, "error", reason, reason_code="limit_exceeded")
    return _commit_event(
        peer,
        task,
        "failed permanently",
        failed_attempts=task.failed_attempts + 1,
        reason=reason,
        reason_code="limit_exceeded",
    )


def fail_budgeted_attempt(peer: LocalPeer, task: Task, reason: str, *, is_spent: bool) -> bool:
    """Record the failure of an attempt to which the local peer gave a portion of the budgets.

    Args:
        peer: The local peer, which coordinates the task.
        task: The task as it was when the attempt started.
        reason: The worker's error.
        is_spent: Whether the attempt used up its portion. The task then continues with a new one,
            without counting a failure, unless a whole budget is exhausted.

    Returns:
        False if the attempt is no longer current.
    """
    budget = limits.find_exhausted_budget(peer, task._replace(assignee=UNASSIGNED, cost_limit=0))
    if budget is not None and not budget.refills:
        reason = budget.exhausted_reason if is_spent else reason
        return fail_attempt(peer, task, reason, is_permanent=True)
    if is_spent:
        return interrupt_attempt(peer, task, "the attempt used up its portion of the budget")
    return fail_attempt(peer, task, reason)


def pause_for_answer(
    peer: LocalPeer, task: Task, question: str, metadata: ResultMetadata = NO_METADATA
) -> bool:
    """End an attempt with its agent's question, without counting a failure.

    Args:
        peer: The local peer.
        task: The task as it was when the attempt started.
        question: The question, which is untrusted. A long one is truncated.
        metadata: The metadata of the saved work.

    Returns:
        False if the attempt is no longer current.
    """
    question = question[:MAX_QUESTION_CHARS]
    if _keep_outcome(peer, task, question, metadata, is_question=True):
        return True
    if task.is_replica:
        return end_assignment(peer, task, "question", question, metadata)
    return _commit_event(
        peer, task, "asked", question=question, result=None, result_metadata=metadata, reason=""
    )


def release_task(
    peer: LocalPeer,
    task: Task,
    reason: str,
    until_ms: int = 0,
    interruptions: int = 0,
    *,
    reason_code: ReasonCode = "",
) -> bool:
    """Requeue a task without counting a failure, as after a halt or a rate limit.

    A result that was already submitted is retained only if it still has to be checked or committed.
    A task that another peer coordinates is declined instead.

    Args:
        peer: The local peer.
        task: The task as it was when the attempt started.
        reason: The explanation to show to the user.
        until_ms: The earliest time of the next attempt, in Unix milliseconds.
        interruptions: 1 if the attempt ended with its worker. Repeated interruptions cause backoff,
            so that other tasks run first.
        reason_code: The code of the reason.

    Returns:
        False if the attempt is no longer current.
    """
    if task.is_replica:
        return end_assignment(peer, task, "decline", reason, reason_code=reason_code)
    now_ms = peer.clock.wall_ms()  # Read the clock once, because it can be set at any moment.
    if interruptions and task.interruptions:
        until_ms = now_ms + tasks.retry_backoff_ms(task.interruptions)
    until_ms = min(until_ms, now_ms + _MAX_COOLDOWN_MS)
    changes: TaskChanges = {
        "reason": reason,
        "reason_code": reason_code,
        "not_before_ms": until_ms,
        "interruptions": task.interruptions + interruptions,
    }
    if not task.options.needs_postprocessing:
        changes["result"] = None
    elif task.result is not None:
        # The result is checked locally, even if another peer produced it.
        changes["assignee"] = LOCAL_WORKERS
    with peer.home.db.atomic(durable=True):
        return peer.home[TaskStore].apply_event(task, "released", now_ms, **changes)


def interrupt_attempt(
    peer: LocalPeer, task: Task, reason: str, reason_code: ReasonCode = ""
) -> bool:
    """Requeue a task whose worker went away, or fail it after too many interruptions.

    Args:
        peer: The local peer.
        task: The task as it was when the attempt started.
        reason: The explanation to show to the user.
        reason_code: The code of the reason.

    Returns:
        False if the attempt is no longer current.
    """
    if task.interruptions + 1 >= MAX_INTERRUPTIONS and task.is_coordinated_here:
        return fail_attempt(
            peer, task, f"the task was interrupted {MAX_INTERRUPTIONS} times", is_permanent=True
        )
    return release_task(peer, task, reason, interruptions=1, reason_code=reason_code)


def requeue_declined_task(
    peer: LocalPeer, task: Task, assignee: str, reason: str, reason_code: ReasonCode
) -> bool:
    """Requeue a task that another peer declined, or fail it after too many interruptions.

    A rate limit or an expired login never fails the task. It is assigned less
    and less often instead, because each assignment carries the task's files.

    Args:
        peer: The local peer.
        task: The task as it was assigned.
        assignee: The address of the peer that declined it.
        reason: That peer's explanation.
        reason_code: Its code. The codes that only a coordinator can know are ignored.

    Returns:
        False if the attempt is no longer current.
    """
    explanation = f"{peer.short_name(assignee)} declined: {reason}"
    earlier = peer.home[TaskStore].list_attempts(task)[:-1]
    repeats = sum(
        (attempt.worker or peer.address, attempt.outcome) == (assignee, "declined")
        for attempt in earlier
    )
    if reason.endswith(DEPARTURE_REASON) and is_pool_worker(assignee) and not repeats:
        return release_task(peer, task, reason)  # Schedulers stop workers routinely (POOL-32).
    if reason_code == "machine_fault":
        # A fault that ends with its attempt, such as too little room for a checkout, will recur.
        delay_ms = min(repeats * _DECLINE_DELAY_STEP_MS, _MAX_DECLINE_DELAY_MS)
        until_ms = peer.clock.wall_ms() + delay_ms
        return release_task(peer, task, reason, until_ms, reason_code=reason_code)
    if reason_code not in _TEMPORARY_REASONS:
        needs_access = reason_code == "access_needed"
        return interrupt_attempt(peer, task, explanation, reason_code if needs_access else "")
    if not task.interruptions:  # Another peer may be able to start at once.
        return release_task(peer, task, explanation, interruptions=1, reason_code=reason_code)
    delay_ms = min(task.attempt * _DECLINE_DELAY_STEP_MS, _MAX_DECLINE_DELAY_MS)
    return release_task(
        peer, task, explanation, peer.clock.wall_ms() + delay_ms, reason_code=reason_code
    )


def end_assignment(
    peer: LocalPeer,
    task: Task,
    action: str,
    text: str,
    metadata: ResultMetadata | None = None,
    *,
    reason_code: ReasonCode = "",
) -> bool:
    """End the local attempt at a task that another peer coordinates, and report how it ended.

    Args:
        peer: The local peer.
        task: The replica as it was when the attempt started.
        action: The worker's action in the `TaskEvent`.
        text: The result, question or reason.
        metadata: The result metadata, or None to keep the stored one.
        reason_code: The code of the reason.

    Returns:
        False if the attempt is no longer current.
    """
    home = peer.home
    with home.db.atomic(durable=True):
        current = home[TaskStore].get_by_row_id(task.row_id)
        if current.assignee != LOCAL_WORKERS or current.lease_id != task.lease_id:
            return False
        metadata = metadata or current.result_metadata
        if current.carried_term:  # The new coordinator may lack the base of these commits.
            metadata = replace(metadata, packed=())
        home[TaskStore].update(task.row_id, result_metadata=metadata)
        report_to_coordinator(peer, task, action, text, reason_code)
        has_result = action in ("result", "question")
        detail = "" if has_result else f" ({one_line(text, 200)})"
        reason = f"the attempt has ended{detail}; waiting for {peer.short_name(task.coordinator)}"
        home[TaskStore].update(
            task.row_id,
            assignee=UNASSIGNED,
            slot=None,
            carried_term=0,
            awaiting_approval=False,
            result=None,
            reason=reason,
            reason_code="result_sent" if has_result else reason_code,
        )
        options = task.options
        is_examined = options.repo or options.check or options.review or options.reviewer
        # Another peer's plain task needs nothing more from here, even if its coordinator sleeps.
        is_done = action == "result" and task.is_foreign and not is_examined
        home[TaskStore].set_replica_state(
            task, "done" if is_done else "waiting", peer.clock.wall_ms()
        )
    return True


def apply_acceptance(peer: LocalPeer, task: Task) -> None:
    """Finish a reviewed task, or let its result land. Must be called inside a transaction."""
    now_ms = peer.clock.wall_ms()
    if task.is_stopped_short:  # Its checks and any review are still to come.
        peer.home[TaskStore].clear_outcome(task)
        peer.home[TaskStore].apply_event(task, "enqueued", now_ms, result=task.question, reason="")
        return
    if not task.options.repo or task.discards_changes:
        peer.home[TaskStore].apply_event(task, "accepted", now_ms, reason="")
        credit_verified_result(peer, task)
        return
    metadata = replace(task.result_metadata, accepted=True)
    peer.home[TaskStore].apply_event(task, "enqueued", now_ms, result_metadata=metadata, reason="")


def apply_rejection(peer: LocalPeer, task: Task, reason: str) -> None:
    """Reopen a task whose result was not accepted, in a transaction. The caller adds a note."""
    now_ms = peer.clock.wall_ms()
    kept_work.refuse_earlier_work(peer, task)
    metadata = drop_verdicts(task) if task.code.queue else NO_METADATA
    peer.home[TaskStore].apply_event(
        task, "rejected", now_ms, result=None, result_metadata=metadata, reason=reason
    )


def apply_merge(peer: LocalPeer, task: Task, *, is_merged: bool, is_final: bool) -> None:
    """Record whether a task is merged, in a transaction. A final merge ends any correction."""
    if is_final and is_merged and task.code.queue is not None and is_allowed(task, "merged"):
        kept_work.refuse_earlier_work(peer, task)
        code = replace(task.code, needs_baseline=False, is_withdrawn=False)
        if code.saved and not code.landed:
            code = replace(
                code, landed=(code.saved,), saved=None, first_revision=0, last_revision=0
            )
        peer.home[TaskStore].set_code(task, code)
        reason = "its pull request was merged without the last correction"
        peer.home[TaskStore].apply_event(
            task, "merged", peer.clock.wall_ms(), result=reason, reason="", not_before_ms=0
        )
    merge_state.mark_merged(peer, task, is_merged=is_merged)


def drop_verdicts(task: Task) -> ResultMetadata:
    """Return a task's result metadata without its check and its acceptance."""
    return replace(task.result_metadata, check=None, accepted=None)


def apply_cancellation(
    peer: LocalPeer, task: Task, reason: str, reason_code: ReasonCode = ""
) -> bool:
    """Cancel a task and take its unmerged commits off the integration branch, in a transaction.

    The cancellation never waits for a worker. One that may have unsaved files remains the task's
    assignee until it has saved them; see `Task.is_saving`.

    Returns:
        False if the task cannot be cancelled in its state, or another peer coordinates it.
    """
    changes: TaskChanges = {"reason": reason, "reason_code": reason_code}
    if worker := _find_unsaved_worker(peer, task):
        changes["assignee"] = worker
    if worker == peer.address:
        changes |= assign_saving(task)
    if not is_allowed(task, "cancelled"):
        return False
    if not peer.home[TaskStore].apply_event(task, "cancelled", peer.clock.wall_ms(), **changes):
        return False
    merge_state.withdraw_commits(peer, task)
    kept_work.refuse_earlier_work(peer, task)
    return True


def _find_unsaved_worker(peer: LocalPeer, task: Task) -> str:
    """Return the address of the peer whose workspace may have files that the task lacks, or ""."""
    attempts = peer.home[TaskStore].list_attempts(task)
    has_files = peer.folder and not (task.discards_changes or task.method in tasks.BUILTIN_METHODS)
    if not (has_files and attempts) or task.state not in _UNFINISHED_STATES:
        return ""
    _, worker, outcome = attempts[-1]
    # In a repository, each attempt saves its work, unless its worker was lost.
    is_unsaved_question = outcome == "question" and task.result_metadata.changed is None
    was_killed = not worker and (task.interruptions or is_unsaved_question)
    is_unsaved = task.state == "running" or outcome in ("lease_expired", "moved") or was_killed
    return (worker or peer.address) if is_unsaved or not task.options.repo else ""


def assign_saving(task: Task) -> TaskChanges:
    """Return the columns with which a local worker saves a task's files, after any attempt ends."""
    return {"assignee": LOCAL_WORKERS, "slot": AWAITING_SLOT if task.slot is None else task.slot}


def end_saving(peer: LocalPeer, task: Task, problem: str) -> None:
    """Release the worker of a cancelled task, in a transaction. `problem` names unsaved files."""
    store = peer.home[TaskStore]
    if task.is_replica:
        report_to_coordinator(peer, task, "decline", problem)
    if problem:
        kept_work.add_saving_problem(peer, task, problem)
    store.update(task.row_id, assignee=UNASSIGNED, slot=None)


def is_allowed(task: Task, event: Event) -> bool:
    """Return whether an event applies to a task. A done task is final unless it is unmerged."""
    if event == "rejected" and task.state == "done" and not (task.code.landed or task.is_merged):
        return derive_evidence(task) not in (None, "checked")  # The user may doubt "no change".
    if event == "accepted" and task.is_stopped_short:
        return True
    is_final = task.state == "done" and not merge_state.has_unmerged_commits(task)
    return not is_final and tasks.next_state(task.state, event) is not None


def wrong_state_error(task: Task, event: Event) -> UsageError:
    """Return the error for an action that does not apply to a task in its current state."""
    short_id = task.id[:8]
    remedy = _EVENT_REQUIREMENTS[event]
    if task.is_own and event in ("answered", "rejected", "retried"):
        if task.state == "needs_input" and not task.code.needs_baseline:
            remedy += f"; continue it with `peer task answer {short_id} TEXT`"
        elif is_allowed(task, "rejected"):
            remedy += f"; return it to its agent with `peer task reject {short_id} WHY`"
    return UsageError(f"task {short_id} has the state {task.state}; {remedy}")
