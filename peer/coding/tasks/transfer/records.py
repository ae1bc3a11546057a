"""Convert between a stored task and the record that other peers get.

In the database, "" stands for the local peer; a record has only full addresses.
"""

from __future__ import annotations

import hashlib
from typing import Any, cast

from peer.bus.mail.save_attachments import sanitize_filename
from peer.coding.tasks.lifecycle.incidents import import_events
from peer.coding.tasks.lifecycle.review_records import sum_review_cost
from peer.coding.tasks.lifecycle.updates import truncate_for_message
from peer.coding.tasks.policy.forge_rights import restrict_task
from peer.coding.tasks.repository.repositories import name_queue
from peer.coding.tasks.storage.events import EventStore
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import (
    UNASSIGNED,
    ResultMetadata,
    Task,
    TaskAttempt,
    TaskChanges,
)
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.transfers import TransferStore
from peer.coding.tasks.task_paths import WORKSPACE, get_task_dir
from peer.coding.tasks.transfer import usage
from peer.coding.tasks.wire.task_messages import (
    MAX_RECORD_ATTEMPTS,
    MAX_RECORD_NOTES,
    Assignment,
    AttemptRecord,
    NoteRecord,
    SharedMetadata,
    SharedOptions,
    SharedOrigin,
    TaskProgress,
    TaskRecord,
    TaskState,
    TaskSubmission,
)
from peer.engines.wire import MAX_QUESTION_CHARS
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from soma_protocol import canonical, limits, wire
from soma_protocol.errors import UsageError
from soma_protocol.records import field_names, project, replace

_HEAD_BYTES = 5 * 1024  # Room for an item's head and its list of attachments.
MAX_COMMAND_TIME_S = 2**33  # The number of a command may jump to any Unix time up to this one.
_MAX_COUNTER_STEP = 2**16  # Between two records. A counter at its limit could never be raised.
_MIN_DETAIL_BYTES = 64
_NOTE_IDENTITY_CHARS = 12  # Every shortened copy of a note keeps this much of its text.


def build_record(peer: LocalPeer, task: Task) -> TaskRecord:
    """Return a task's whole record. Pass the message that carries it to `fit_message`."""
    store = peer.home[TaskStore]
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    refusal = peer.home[TransferStore].find_error(task.id)
    if task.state == "merging" and refusal and refusal.attempt == task.attempt:
        # A successor would otherwise finish the task without the commits that were refused.
        task = task._replace(state="waiting", result=None)
    metadata = project(SharedMetadata, task.result_metadata)
    if task.result is not None and metadata.by is None:
        metadata = replace(metadata, by=peer.address)
    progress: dict[str, Any] = _get_progress(task) | {
        "reason": one_line(task.reason, 1_000),
        "result": task.result if task.state != "running" else None,
    }
    return TaskRecord(
        id=task.id,
        submitter=task.submitter or peer.address,
        revision=task.revision,
        text=task.text,
        method=task.method,
        priority=task.priority,
        name=task.name,
        plan=task.plan,
        after=tuple(predecessor.id for predecessor in store.list_dependencies(task)),
        options=project(
            SharedOptions, task.options, on=task.options.on and peer.full_address(task.options.on)
        ),
        origin=project(SharedOrigin, task.origin),
        state=task.state,
        assignee=(task.assignee or peer.address)
        if task.state == "running" or task.is_saving
        else None,
        awaiting_approval=bool(task.awaiting_approval) or store.is_held_by_assignee(task),
        result_metadata=metadata,
        attempts=tuple(
            AttemptRecord(attempt=number, worker=worker or peer.address, outcome=outcome)
            for number, worker, outcome in store.list_attempts(task)[-MAX_RECORD_ATTEMPTS:]
        ),
        usage=usage.list_usage_records(peer, task),
        notes=tuple(
            NoteRecord(
                sender=note.sender or peer.address,
                text=note.text,
                at=note.at,
                question=note.question,
            )
            for note in store.list_notes(task)[-MAX_RECORD_NOTES:]
        ),
        events=peer.home[EventStore].list_latest(task, peer.address),
        code=task.code,
        queue=None if queue is None else queue.state,
        **progress,
    )


def _get_progress(source: Task | TaskRecord) -> dict[str, Any]:
    return {name: getattr(source, name) for name in field_names(TaskProgress)}


def fit_message[RecordMessage: (TaskState, TaskSubmission)](
    peer: LocalPeer, message: RecordMessage, recipient: str
) -> RecordMessage:
    """Shorten a message until it fits into an item: its details first, and its result last.

    Args:
        peer: The local peer.
        message: A message with a task's record.
        recipient: The recipient's full address. Messages to other clusters have a lower limit.

    Raises:
        UsageError: The task's definition alone is too long.
    """
    is_relayed = "@" in peer.short_name(recipient)
    max_bytes = (limits.relayed_bytes_max if is_relayed else limits.item_bytes_max) - _HEAD_BYTES
    detail_bytes = max_bytes
    shortened = message
    while len(canonical.encode(wire.dump(shortened))) > max_bytes:
        detail_bytes = detail_bytes * 3 // 4
        if detail_bytes < _MIN_DETAIL_BYTES:
            raise UsageError(
                "the task is too long to send; put its text in a file and use --attach"
            )
        shortened = _shorten_message(message, detail_bytes)
    return shortened


def _shorten_message[RecordMessage: (TaskState, TaskSubmission)](
    message: RecordMessage, detail_bytes: int
) -> RecordMessage:
    record = _shorten_record(message.task, detail_bytes)
    assignment = getattr(message, "assignment", None)
    if assignment is None:
        return replace(message, task=record)
    return replace(message, task=record, assignment=_shorten_assignment(assignment, detail_bytes))


def _shorten_record(record: TaskRecord, detail_bytes: int) -> TaskRecord:
    """Limit the notes, the events, the check's output and lists of paths to `detail_bytes` each."""
    metadata = record.result_metadata
    max_paths = detail_bytes // 256
    metadata = replace(metadata, refusals=metadata.refusals[:max_paths])
    note_bytes = max(detail_bytes // max(len(record.notes), 1), 2 * _MIN_DETAIL_BYTES)
    if metadata.check is not None:
        check = replace(
            metadata.check,
            output=metadata.check.output[-detail_bytes:],
            base_output=metadata.check.base_output[-detail_bytes:],
            check_inputs=metadata.check.check_inputs[: max(max_paths, 1)],
            refusals=metadata.check.refusals[:max_paths],
        )
        metadata = replace(metadata, check=check)
    if metadata.review is not None:
        comments = truncate_for_message(metadata.review.comments, detail_bytes)
        metadata = replace(metadata, review=replace(metadata.review, comments=comments))
    if metadata.lacks:
        metadata = replace(metadata, lacks=metadata.lacks[: max(max_paths, 1)])
    if metadata.changed is not None and len(metadata.changed) > max_paths:
        metadata = replace(metadata, changed=(*metadata.changed[:max_paths], "… and more"))
    return replace(
        record,
        result_metadata=metadata,
        events=record.events[-max(max_paths, 1) :],
        result=record.result and truncate_for_message(record.result, 8 * detail_bytes),
        question=record.question and truncate_for_message(record.question, 8 * detail_bytes),
        notes=tuple(
            replace(
                note,
                text=truncate_for_message(note.text, note_bytes),
                question=note.question and truncate_for_message(note.question, note_bytes),
            )
            for note in record.notes
        ),
    )


def _shorten_assignment(assignment: Assignment, detail_bytes: int) -> Assignment:
    file_bytes = detail_bytes // max(len(assignment.context_files), 1)
    return replace(
        assignment,
        context_files={
            name: truncate_for_message(text, file_bytes)
            for name, text in assignment.context_files.items()
        },
    )


def _load_options(peer: LocalPeer, record: TaskRecord) -> TaskOptions:
    """Return the local options for another peer's task."""
    shared = record.options
    folder = record.id if peer.folder is None else get_task_dir(peer, record.id)
    return project(
        TaskOptions,
        shared,
        files=tuple(map(sanitize_filename, shared.files)),
        on=shared.on and peer.short_name(shared.on),
        repo=f"{folder}/{WORKSPACE}" if record.code.queue else "",
    )


def add_foreign_task(peer: LocalPeer, record: TaskRecord, coordinator: str) -> Task:
    """Store the definition of another peer's task as a row that nothing acts on yet.

    Args:
        peer: The local peer.
        record: The task's record. No task with its id may exist.
        coordinator: The coordinator's full address, or "" for the local peer.
    """
    task = peer.home[TaskStore].insert_task(
        record.id,
        record.text,
        record.method,
        _load_options(peer, record),
        peer.clock.wall_ms(),
        origin=project(TaskOrigin, record.origin),
        priority=record.priority,
        name=record.name,
        plan=derive_plan_id(record, coordinator or record.submitter),
    )
    peer.home[TaskStore].update(
        task.row_id,
        submitter=record.submitter,
        coordinator=coordinator,
        state="submitted",
        assignee=UNASSIGNED,
        term=record.term,
        revision=-1,
    )
    import_events(peer, task, record.events)
    return peer.home[TaskStore].get_by_row_id(task.row_id)


def adopt_definition(peer: LocalPeer, task: Task, record: TaskRecord, sender: str) -> None:
    """Replace the options and unread notes of another peer's task at the start of a new term.

    Any member can claim to coordinate a task that is not known here yet, so what was stored before
    may not come from the submitter. Must be called inside a transaction.

    Args:
        peer: The local peer.
        task: The stored task.
        record: The first record of the new term.
        sender: The full address of its author.
    """
    restrict_task(peer, task, record.origin.forge)
    # A coordinator that returns still has the reviews of its earlier terms.
    review_cost = max(record.origin.review_cost - sum_review_cost(peer, task), 0)
    peer.home[TaskStore].update(
        task.row_id,
        options=_load_options(peer, record),
        origin=project(TaskOrigin, record.origin, review_cost=review_cost),
        plan=derive_plan_id(record, sender),
        lease_ms=0,
    )
    peer.home[TaskStore].delete_undelivered_notes(task)


def derive_plan_id(record: Task | TaskRecord, sender: str) -> str | None:
    """Return the local ID of a record's plan, to which only the record's sender can add tasks."""
    if record.plan is None:
        return None
    digest = hashlib.sha256(f"{sender} {record.plan}".encode()).digest()
    return canonical.encode_base32(digest[:16])


def find_inconsistency(record: TaskRecord, coordinator: str) -> str | None:
    """Return the reason why no honest peer would have written a record, or None.

    Args:
        record: The untrusted record.
        coordinator: The full address of the task's coordinator in the record's term.
    """
    if succession := record.origin.succession:
        addresses = {rank.address for rank in succession.ranks}
        if not 0 < len(addresses) == len(succession.ranks):
            return "its succession is malformed"
    queue = record.queue
    code = record.code
    if queue is None:
        has_commits = code.base or code.saved or code.landed or code.parent
        if code.queue or has_commits or code.needs_baseline:
            return "it lacks its merge queue"
        return None
    expected = name_queue(
        record.submitter, coordinator, queue.repository, queue.target, queue.partition
    )
    return None if code.queue == queue.id == expected else "it names another peer's merge queue"


def has_same_definition(task: Task, record: TaskRecord) -> bool:
    """Return whether a record has the text, method and check of a stored task, and its kind."""
    stored = (task.text, task.method, task.options.check, bool(task.options.repo))
    return stored == (record.text, record.method, record.options.check, bool(record.code.queue))


def has_plausible_counters(record: TaskRecord, known: Task | TaskRecord) -> bool:
    """Return whether the counters of an untrusted record are near those of an earlier state."""
    last_seq = max(known.processed_commands, MAX_COMMAND_TIME_S)
    if record.processed_commands - last_seq > _MAX_COUNTER_STEP:
        return False
    names = ("attempt", "failed_attempts", "interruptions")
    return all(getattr(record, name) - getattr(known, name) <= _MAX_COUNTER_STEP for name in names)


def get_state_columns(record: TaskRecord) -> TaskChanges:
    """Return the columns of the table `task` that hold a record's results and counters."""
    return {
        **cast("TaskChanges", _get_progress(record)),
        "question": record.question and record.question[:MAX_QUESTION_CHARS],
        "result_metadata": project(ResultMetadata, record.result_metadata),
        "slot": None,
        "carried_term": 0,
        "cost_limit": 0,
        "not_before_ms": 0,
        "finished_day": None,
    }


def import_history(peer: LocalPeer, task: Task, record: TaskRecord) -> None:
    """Add a record's attempts, events and notes to a stored task, inside a transaction.

    The submitter and the coordinator also record what other peers have spent on it.
    """
    store = peer.home[TaskStore]
    if task.is_foreign:  # The notes may come from a forge.
        restrict_task(peer, task, record.origin.forge)
    for attempt in record.attempts:
        worker = "" if attempt.worker == peer.address else attempt.worker
        store.record_attempt(task, TaskAttempt(attempt.attempt, worker, attempt.outcome))
    if not (task.is_foreign and task.is_replica):
        usage.import_usage(peer, task, record.usage)
    import_events(peer, task, record.events)
    known = {(note.at, note.text[:_NOTE_IDENTITY_CHARS]) for note in store.list_notes(task)}
    for note in record.notes:
        if (note.at, note.text[:_NOTE_IDENTITY_CHARS]) not in known:
            store.add_note(task, note.sender, note.text, note.at, note.question)
