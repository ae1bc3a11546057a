"""Keep the replicas of the tasks that other peers coordinate, as their submitter or worker.

A record counts only if it comes from the task's coordinator in the current term, and only the
submitter and the standbys that it has named can begin a new term. A record never changes
a task's definition.
"""

from __future__ import annotations

import json
import re

from peer.bus.mail.updates import send_update
from peer.coding.tasks.dispatch import assignee
from peer.coding.tasks.lifecycle import kept_work, merge_state, reviews
from peer.coding.tasks.lifecycle.credit import credit_verified_result
from peer.coding.tasks.policy import acceptance, permissions
from peer.coding.tasks.policy.workers import (
    accepts_tasks,
    describe_non_worker,
)
from peer.coding.tasks.replication import standby
from peer.coding.tasks.state_keys import COORDINATOR_EPOCH, EARLY_TERMS
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import LOCAL_PEER, UNASSIGNED, Task, TaskChanges
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission import commands
from peer.coding.tasks.transfer import artifacts, records, submissions
from peer.coding.tasks.wire.task_messages import TaskEvent, TaskRecord, TaskState
from peer.coding.tasks.wire.tasks import PLAN
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.trust.governance.authorization import get_authorization
from soma_protocol.messages import Item
from soma_protocol.names import address_pattern
from soma_protocol.records import replace

_MAX_EARLY_TERMS = 500


def store_record(peer: LocalPeer, item: Item, message: TaskState) -> str | None:
    """Update a replica from its coordinator's record, and start or stop the local attempt.

    Must be called inside a transaction.

    Returns:
        The reason if the record was refused, otherwise None.
    """
    record = message.task
    author = item.head.author
    store = peer.home[TaskStore]
    task = store.get(record.id) if store.exists(record.id) else None
    if problem := _find_record_problem(peer, task, message, author):
        peer.home.attachments.release([item.id])
        if message.assignment is not None:
            assignee.send_decline(peer, author, record, problem)
            if task is not None and task.is_foreign and record.term > task.term:
                # A restored home may have lost the announcement of that term.
                question = TaskEvent(task=task.id, term=task.term, action="sync")
                send_update(peer, task.submitter, question)
        return f"task {record.id[:8]}: {problem}"
    if task is None:
        task = _add_replica(peer, record, author)
    elif _keeps_local_work(peer, task, message):
        _store_beside_local_work(peer, task, item, message)
        return None
    elif task.is_foreign and task.revision < 0:
        records.adopt_definition(peer, task, record, author)
    if record.revision <= task.revision:
        peer.home.attachments.release([item.id])
        return None
    return _apply_record(peer, task, item, message)


def _apply_record(peer: LocalPeer, task: Task, item: Item, message: TaskState) -> str | None:
    """Store a newer record, and return the reason if its assignment is refused."""
    record = message.task
    store = peer.home[TaskStore]
    is_assigned = message.assignment is not None
    kept_work.review_work(peer, task, record, record.attempts)
    # A coordinator with an old record may assign the very attempt that is running here.
    is_carried = is_assigned and bool(task.carried_term) and record.attempt == task.attempt
    is_new_attempt = (
        is_assigned and not is_carried and (task.revision < 0 or record.attempt > task.attempt)
    )
    if task.is_own:
        _confirm_commands(peer, task, message)
    _store_queue(peer, task, record)
    records.import_history(peer, task, record)
    peer.home[TaskStore].update(task.row_id, revision=record.revision)
    is_saving = _asks_for_work(peer, record)
    has_attempt = task.slot is not None and record.attempt == task.attempt
    keeps_state = (is_assigned and not is_new_attempt) or (is_saving and has_attempt)
    if not keeps_state:
        if not is_saving:
            assignee.report_stopped_attempt(peer, task)
        _store_state(peer, task, record)
    elif is_carried:
        store.set_code(task, replace(task.code, queue=record.code.queue))
    current = store.get_by_row_id(task.row_id)
    purpose: artifacts.Purpose = "assignment" if is_assigned else "replica"
    artifacts.record_received(peer, current, item, purpose, keeps_code=keeps_state)
    credit_verified_result(peer, current)
    if is_saving:
        assignee.save_cancelled_attempt(peer, current, record)
    elif message.assignment is not None and is_new_attempt:
        return assignee.start_assignment(peer, current, message.assignment)
    return None


def _asks_for_work(peer: LocalPeer, record: TaskRecord) -> bool:
    """Return whether a task was cancelled, and its coordinator awaits this peer's files."""
    is_cancelled = record.state == "cancelled" or record.reason_code == "taking_back"
    return is_cancelled and record.assignee == peer.address


def _keeps_local_work(peer: LocalPeer, task: Task, message: TaskState) -> bool:
    """Return whether a record must not replace the row of an attempt from an earlier term."""
    record = message.task
    if message.assignment is not None:
        is_continued = message.assignment.is_continued and record.attempt == task.attempt
        return is_continued and kept_work.load_kept_work(peer, task) is not None
    if not task.carried_term or record.state in ("running", "cancelled") or record.code.merged:
        return False
    is_open = record.state in ("waiting", "open")
    return record.attempt < task.attempt or (
        is_open and kept_work.is_unjudged(record.attempts, task.attempt)
    )


def _store_beside_local_work(peer: LocalPeer, task: Task, item: Item, message: TaskState) -> None:
    """Take from a record only what does not disturb an attempt from an earlier term."""
    if task.is_own:  # Later records leave out the commits that this one brings.
        _confirm_commands(peer, task, message)
        artifacts.record_received(peer, task, item, "replica", keeps_code=True)
    else:
        peer.home.attachments.release([item.id])
    if task.carried_term and message.assignment is not None:
        records.import_history(peer, task, message.task)  # The agent gets any new notes.


def _add_replica(peer: LocalPeer, record: TaskRecord, coordinator: str) -> Task:
    """Store a task that is new here: another peer's, or a review of one of the user's tasks."""
    task = records.add_foreign_task(peer, record, coordinator)
    if record.submitter != peer.address:
        return task
    reviewed = peer.home[TaskStore].get(record.origin.review_of)
    # The user's own options decide what may happen on this machine.
    options = TaskOptions(
        on=task.options.on,
        files=task.options.files,
        level=reviewed.options.level,
        repo=reviewed.options.repo,
        labels=reviewed.options.labels,
    )
    origin = TaskOrigin(
        review_of=reviewed.id, by_agent=reviewed.origin.by_agent, forge=reviewed.origin.forge
    )
    peer.home[TaskStore].update(
        task.row_id, submitter=LOCAL_PEER, cause=reviewed.id, options=options, origin=origin
    )
    return peer.home[TaskStore].get_by_row_id(task.row_id)


def _find_record_problem(
    peer: LocalPeer, task: Task | None, message: TaskState, author: str
) -> str | None:
    record = message.task
    is_assigned = (record.state, record.assignee) == ("running", peer.address)
    if is_assigned != (message.assignment is not None) or record.state in (
        "submitted",
        "scheduled",
    ):
        return "its record is inconsistent"
    if problem := records.find_inconsistency(record, author):
        return problem
    if record.code.landed and (task or record).origin.review_of:
        return "a review cannot have commits to merge"
    if record.method == PLAN and (record.code.landed or record.code.saved):
        return "the draft of a plan cannot have commits"
    if task is not None:
        return _find_update_problem(peer, task, record, author)
    if record.submitter == peer.address:
        is_review = reviews.is_requested_review(peer, record, author)
        is_review = is_review and (not is_assigned or record.options.on == peer.address)
        problem = f"this peer has no such task; if it was lost, see `peer task fetch` on {author}"
        return None if is_review else problem
    term, coordinator = _load_early_terms(peer, record.submitter).get(record.id, (0, ""))
    if record.term < term or (record.term == term and author != coordinator):
        return f"{author} is not its coordinator in term {record.term}"
    return None if is_assigned else _find_offer_problem(peer, author)


def _find_offer_problem(peer: LocalPeer, author: str) -> str | None:
    """Return the reason why a coordinator may not offer its open tasks here, or None."""
    if not accepts_tasks(peer, peer.name, author):
        return describe_non_worker(peer.name)
    if not permissions.list_shared_squads(peer, author):
        return f"{author} shares no squad with {peer.name}"
    return None


def _find_update_problem(
    peer: LocalPeer, task: Task, record: TaskRecord, author: str
) -> str | None:
    """Return the reason why a record must not replace the stored state of its task, or None."""
    if (task.coordinator, task.term) != (author, record.term):
        return f"{author} is not its coordinator in term {record.term}"
    is_newer = record.revision > task.revision
    # An approval of one attempt would otherwise cover its repetition.
    if is_newer and task.revision >= 0 and record.attempt < task.attempt:
        return "its record goes back to an earlier attempt"
    is_same = record.submitter == (task.submitter or peer.address)
    if task.is_own:
        is_requested = peer.address in (peer.full_address(task.options.on), task.assignee)
        is_requested = is_requested or task.options.on_submitter
        is_assigned = (record.state, record.assignee) == ("running", peer.address)
        if is_newer and is_assigned and not is_requested:
            return f"it was not submitted to run on {peer.name}"
        if not records.has_plausible_counters(record, task):
            return "its counters are implausible"
        # A coordinator must not reach the user's other repositories.
        is_same = is_same and record.code.queue == task.code.queue
    return None if is_same and records.has_same_definition(task, record) else "it was altered"


def _confirm_commands(peer: LocalPeer, task: Task, message: TaskState) -> None:
    """Drop the commands that a record confirms, and note the epoch of the task's coordinator."""
    pending = [item for item in task.pending_commands if item.seq > message.task.processed_commands]
    peer.home[TaskStore].update(task.row_id, pending_commands=tuple(pending))
    if task.revision < 0:  # The commands may have overtaken the submission.
        submissions.send_pending_commands(peer, peer.home[TaskStore].get_by_row_id(task.row_id))
    key = COORDINATOR_EPOCH[task.coordinator]
    if peer.home.state.get(key) is None:
        peer.home.state.put(key, message.epoch)


def _store_queue(peer: LocalPeer, task: Task, record: TaskRecord) -> None:
    state = record.queue
    if state is None:
        return
    known = peer.home[MergeQueueStore].find(state.id)
    if known is None:
        peer.home[MergeQueueStore].put(MergeQueue(task.submitter, task.coordinator, "", state))
    elif state.revision >= known.state.revision or task.revision < 0:
        if task.is_own:  # Only the user's own commit says which commands run here.
            state = replace(state, config=known.state.config)
            submitted = peer.home[MergeQueueStore].find_submitted_state(state.id) or known.state
            if state.clone != submitted.clone:  # It could name the content of another branch.
                state = replace(state, clone=known.state.clone)
        peer.home[MergeQueueStore].put(known._replace(state=state))


def _store_state(peer: LocalPeer, task: Task, record: TaskRecord) -> None:
    """Overwrite a replica's state, which ends any local attempt."""
    is_running = record.state == "running"
    worker = record.assignee if is_running and not record.awaiting_approval else None
    worker = record.assignee if record.state == "cancelled" else worker
    changes: TaskChanges = {
        **records.get_state_columns(record),
        "assignee": worker or UNASSIGNED,
        "awaiting_approval": record.awaiting_approval and task.is_own,
    }
    peer.home[TaskStore].update(task.row_id, **changes)
    code = record.code
    if task.is_own:  # Only the submitter can know what the user's branch has.
        actions = {command.action for command in task.pending_commands}
        is_merged = task.code.merged and (code.merged or "merged" in actions)
        code = replace(code, merged=is_merged)
    peer.home[TaskStore].set_code(task, code)
    state = "waiting" if is_running and record.awaiting_approval else record.state
    peer.home[TaskStore].set_replica_state(task, state, peer.clock.wall_ms())
    if task.is_own and task.code.queue:
        acceptance.restore_local_check(peer, peer.home[TaskStore].get_by_row_id(task.row_id))


def begin_term(peer: LocalPeer, submitter: str, event: TaskEvent) -> str | None:
    """Follow an authorised announcement that a task has a new coordinator (the action `move`).

    A former coordinator stops, and a worker reports its work again. Call inside a transaction.

    Returns:
        The reason if the announcement was refused, otherwise None.
    """
    coordinator = str(event.data.get("coordinator"))
    store = peer.home[TaskStore]
    if not re.fullmatch(address_pattern, coordinator) or coordinator == peer.address:
        return f"task {event.task[:8]}: its new coordinator is invalid"
    standby.record_term(peer, submitter, event.task, event.term)
    if not store.exists(event.task):
        terms = _load_early_terms(peer, submitter)
        if get_authorization(peer).admits(submitter) and event.term > terms.get(event.task, [0])[0]:
            latest = [*terms.items(), (event.task, (event.term, coordinator))][-_MAX_EARLY_TERMS:]
            peer.home.state.put(EARLY_TERMS[submitter], json.dumps(dict(latest)))
        return None
    task = store.get(event.task)
    if task.submitter != submitter:
        return f"task {task.id[:8]} was not submitted by {submitter}"
    if event.term > task.term:
        reason = f"it has moved to {peer.short_name(coordinator)}"
        _follow_coordinator(peer, task, coordinator, event.term, reason)
    return None


def _follow_coordinator(
    peer: LocalPeer, task: Task, coordinator: str, term: int, reason: str
) -> None:
    """Enter a new term of another peer's task, and report any work to its coordinator."""
    store = peer.home[TaskStore]
    if task.is_coordinated_here:
        standby.keep_own_record(peer, task)
    carried_term = kept_work.prepare_for_term(peer, task).carried_term
    # Without a squad, a task that leaves its worker is meant to run on its new coordinator.
    if carried_term and (task.options.squad or task.is_replica):
        if task.is_coordinated_here:
            merge_state.withdraw_commits(peer, task)
        store.update(
            task.row_id, coordinator=coordinator, term=term, revision=-1, carried_term=carried_term
        )
    else:
        assignee.report_stopped_attempt(peer, task)
        abandon_task(peer, task, coordinator, term, reason)


def stop_cancelled_attempt(peer: LocalPeer, checkpoint: TaskRecord, author: str) -> None:
    """Stop a carried attempt that its coordinator may not know of, if its task was cancelled."""
    if checkpoint.state != "cancelled" or not peer.home[TaskStore].exists(checkpoint.id):
        return
    task = peer.home[TaskStore].get(checkpoint.id)
    is_current = (task.coordinator, task.term) == (author, checkpoint.term)
    if task.is_foreign and task.carried_term and is_current:
        assignee.report_stopped_attempt(peer, task)
        abandon_task(peer, task, author, task.term, "it was cancelled")


def abandon_task(peer: LocalPeer, task: Task, coordinator: str, term: int, reason: str) -> None:
    """Stop all work on another peer's task until a new coordinator sends its record.

    Must be called inside a transaction.

    Args:
        peer: The local peer.
        task: The task.
        coordinator: The full address of the only peer whose records count from now on.
        term: The term in which they count.
        reason: The explanation to show here.
    """
    if task.is_coordinated_here:
        merge_state.withdraw_commits(peer, task)
    peer.home[TaskStore].update(
        task.row_id,
        coordinator=coordinator,
        term=term,
        revision=-1,
        assignee=UNASSIGNED,
        slot=None,
        carried_term=0,
        awaiting_approval=False,
        question=None,
        reason=reason,
    )
    peer.home[TaskStore].set_replica_state(task, "cancelled", peer.clock.wall_ms())


def find_known_term(peer: LocalPeer, submitter: str, task_id: str) -> int:
    """Return the latest term of a task that is known here, or 0."""
    if peer.home[TaskStore].exists(task_id):
        return peer.home[TaskStore].get(task_id).term
    return _load_early_terms(peer, submitter).get(task_id, (0, ""))[0]


def _load_early_terms(peer: LocalPeer, submitter: str) -> dict[str, tuple[int, str]]:
    return dict(json.loads(peer.home.state.get(EARLY_TERMS[submitter]) or "{}"))


def handle_denial(peer: LocalPeer, task: Task, event: TaskEvent) -> None:
    """Apply a coordinator's refusal of a submission or command, in a transaction."""
    name = peer.short_name(task.coordinator)
    if event.seq:
        commands.report_denied_command(peer, task, one_line(event.text, 300))
    elif task.state == "submitted":
        submissions.fail_submission(peer, task, f"{name} refused: {event.text}")
