"""Accept the tasks that other peers submit, and apply the events of workers and submitters.

Every function must be called inside a transaction. An event counts only in the task's current term,
and a worker's only for the attempt that it was assigned. A stale event changes nothing but the
cost, and its worker sends a late result again; see `late_reports`.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from peer.bus.mail.updates import send_update
from peer.coding.tasks.budgets.limits import get_portion
from peer.coding.tasks.dispatch import late_reports
from peer.coding.tasks.lifecycle import kept_work, merge_state, transitions
from peer.coding.tasks.lifecycle.incidents import receive_incidents
from peer.coding.tasks.lifecycle.leases import is_lost_epoch, presume_silent
from peer.coding.tasks.policy import permissions
from peer.coding.tasks.replication import standby
from peer.coding.tasks.state_keys import INCOMPLETE_BATCHES
from peer.coding.tasks.storage.events import EventStore
from peer.coding.tasks.storage.rows import (
    HELD,
    LOCAL_PEER,
    UNASSIGNED,
    AgentRun,
    Task,
    TaskChanges,
)
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.sync import TaskSyncStore
from peer.coding.tasks.submission import commands
from peer.coding.tasks.transfer import artifacts, records, usage
from peer.coding.tasks.transfer.commit_transfer import list_bundle_parts
from peer.coding.tasks.wire.task_messages import TaskEvent, TaskSubmission
from peer.coding.tasks.wire.tasks import State
from peer.home.caller import format_author, to_agent_name
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.trust.governance.squads import list_squad_workers
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.messages import Item
from soma_protocol.records import replace

_MAX_INCOMPLETE_BATCHES = 4
_USAGE_WAIT_MS = 3 * 60_000  # After a move, for the workers to report what they have spent.
_PROGRESS_ACTIONS = ("hold", "start")
_FINAL_ACTIONS = ("result", "question", "error", "give-up", "refuse", "decline")
WORKER_ACTIONS = (*_PROGRESS_ACTIONS, *_FINAL_ACTIONS)


def receive_submission(peer: LocalPeer, item: Item, submission: TaskSubmission) -> str | None:
    """Collect one message of a batch, and accept or refuse the batch once it is complete.

    Returns:
        The reason if the batch was refused, otherwise None.
    """
    assert submission.batch is not None
    submitter = item.head.author
    key = INCOMPLETE_BATCHES[submitter]
    batches: dict[str, list[str]] = json.loads(peer.home.state.get(key) or "{}")
    earlier_ids = batches.pop(submission.batch, [])
    is_complete = len(earlier_ids) + 1 >= submission.size
    if not is_complete:
        batches[submission.batch] = [*earlier_ids, item.id]
    if batches:
        peer.home.state.put(key, json.dumps(dict([*batches.items()][-_MAX_INCOMPLETE_BATCHES:])))
    else:
        peer.home.state.delete(key)
    if not is_complete:
        return None
    stored = [peer.home.messages.get(item_id).data for item_id in earlier_ids]
    items = [*(load_stored_item(data, understood=True) for data in stored), item]
    if is_lost_epoch(peer, submission.epoch):
        reply_to_batch(peer, items, "resign", f"{peer.name} was restored or reset")
        return None
    try:
        with peer.home.db.savepoint():
            for member in items:
                accept_task(peer, member)
                assert isinstance(member.body, TaskSubmission)
                standby.store_message(peer, member, member.body)
                standby.record_term(peer, submitter, member.body.task.id, member.body.task.term)
            peer.home[TaskStore].promote_due(peer.clock.wall_ms())
    except SomaError as error:
        reply_to_batch(peer, items, "deny", str(error))
        return str(error)
    return None


def reply_to_batch(peer: LocalPeer, items: Sequence[Item], action: str, reason: str) -> None:
    """Answer each submission of a batch that is not accepted with `deny` or `resign`."""
    peer.home.attachments.release(item.id for item in items)
    for item in items:
        assert isinstance(item.body, TaskSubmission)
        record = item.body.task
        event = TaskEvent(
            task=record.id, term=record.term, action=action, text=one_line(reason, 300)
        )
        send_update(peer, item.head.author, event)


def accept_task(peer: LocalPeer, item: Item) -> None:
    """Accept one task of a batch, or raise SomaError."""
    submission = item.body
    assert isinstance(submission, TaskSubmission)
    record = submission.task
    home = peer.home
    is_remote = record.options.on or record.options.squad
    if record.submitter != item.head.author or not is_remote or record.origin.review_of:
        raise UsageError("the submission is invalid")
    if problem := records.find_inconsistency(record, peer.address):
        raise UsageError(f"the submission is invalid: {problem}")
    if home[TaskStore].exists(record.id):
        task = home[TaskStore].get(record.id)
        if task.submitter != record.submitter or not records.has_same_definition(task, record):
            raise UsageError(f"another task has the id {record.id[:8]}")
        if record.term <= task.term:
            _answer_repeated_submission(peer, task, item)
            return
        before = kept_work.prepare_for_term(peer, task)
        if task.is_coordinated_here:
            merge_state.withdraw_commits(peer, task)
        records.adopt_definition(peer, task, record, record.submitter)
    else:
        task = before = records.add_foreign_task(peer, record, LOCAL_PEER)
    _resume_submission(peer, task, item, submission)
    late_reports.continue_attempt(peer, before)


def _resume_submission(peer: LocalPeer, task: Task, item: Item, submission: TaskSubmission) -> None:
    """Give an accepted task the state of its submission, or raise SomaError."""
    home = peer.home
    record = submission.task
    changes: TaskChanges = {
        **records.get_state_columns(record),
        "coordinator": LOCAL_PEER,
        "revision": 0,
    }
    home[TaskStore].update(task.row_id, **changes)
    code = record.code
    # Only the commits that land here are on this peer's integration branch.
    home[TaskStore].set_code(
        task, merge_state.detach_from_queue(code, code.queue) if code.queue else code
    )
    home[TaskStore].replace_dependencies(task, _find_predecessors(peer, submission))
    if record.queue is not None:
        merge_state.accept_submission(peer, record.submitter, record.queue, "")
    home[TaskSyncStore].subscribe(task.row_id, record.submitter)
    task = home[TaskStore].get_by_row_id(task.row_id)
    home[TaskSyncStore].set_standbys(task.row_id, task.standbys)
    if record.origin.moved_from:
        presume_silent(peer, record.origin.moved_from)
    records.import_history(peer, task, record)
    artifacts.record_received(peer, task, item, "submission")
    rule = permissions.admit_foreign_task(peer, task)
    resume_task(peer, task, record.state)
    if rule and record.state not in ("done", "failed", "cancelled"):
        reason = f"{peer.name} is waiting for a steward's approval: {rule}"
        home[TaskStore].update(task.row_id, state="waiting", awaiting_approval=True, reason=reason)


def _answer_repeated_submission(peer: LocalPeer, task: Task, item: Item) -> None:
    """Tell a submitter, which may have been restored from a backup, about the term known here."""
    assert isinstance(item.body, TaskSubmission)
    peer.home.attachments.release([item.id])
    if task.is_coordinated_here and task.term == item.body.task.term:
        peer.home[TaskSyncStore].subscribe(task.row_id, task.submitter)
    else:
        send_resignation(peer, task.submitter, task.id, item.body.task.term, task.term)


def send_resignation(peer: LocalPeer, to: str, task_id: str, term: int, known_term: int) -> None:
    """Tell a submitter that this peer does not coordinate a task in a term.

    Args:
        peer: The local peer.
        to: The submitter's full address.
        task_id: The task's full ID.
        term: The term in which the submitter believes this peer to be the coordinator.
        known_term: The highest term known here, which the next submission must exceed.
    """
    event = TaskEvent(task=task_id, term=term, action="resign", seq=known_term)
    send_update(peer, to, event)


def _find_predecessors(peer: LocalPeer, submission: TaskSubmission) -> list[Task]:
    store = peer.home[TaskStore]
    predecessors = []
    for task_id in submission.task.after:
        known = store.get(task_id) if store.exists(task_id) else None
        # Waiting for another peer's task would reveal its result.
        if known and known.submitter == submission.task.submitter and known.is_coordinated_here:
            predecessors.append(known)
        elif task_id in submission.requires:
            raise UsageError(f"its dependency {task_id[:8]} is not coordinated here")
    return predecessors


def resume_task(peer: LocalPeer, task: Task, state: State) -> None:
    """Set the initial state of a task that this peer has just begun to coordinate.

    Args:
        peer: The local peer.
        task: The task, after its predecessors have been resumed.
        state: Its state in the submitter's checkpoint. A running task starts as waiting.
    """
    store = peer.home[TaskStore]
    now_ms = peer.clock.wall_ms()
    if not task.has_failed_over:  # A standby records an incident with its reason instead.
        peer.home[EventStore].append(task, "coordinator", "became its coordinator", now_ms)
    if task.is_foreign:  # A submitter already has its subscribers.
        _subscribe_former_peers(peer, task)
    if state in ("submitted", "scheduled", "open", "running"):
        state = "waiting"
    elif state == "reviewing" and not task.options.reviewer:
        state = "review"
    if state == "waiting":
        store.set_outcome(task, "moved")
        has_budget = task.options.budget or task.options.plan_budget
        if has_budget and task.origin.moved_from and not task.has_failed_over:
            store.update(task.row_id, not_before_ms=now_ms + _USAGE_WAIT_MS)
    store.set_replica_state(task, state, now_ms)  # Its dependents may be here already.
    peer.home[TaskStore].update(
        task.row_id, state=state, since_ms=now_ms, assignee=UNASSIGNED, awaiting_approval=False
    )
    store.add_dependencies(task, ())
    merge_state.admit_task(peer, store.get_by_row_id(task.row_id))
    if state == "waiting":
        try:
            transitions.check_dependencies(task.method, store.list_dependencies(task))
        except UsageError as error:
            current = store.get_by_row_id(task.row_id)
            store.apply_event(current, "failed permanently", now_ms, reason=str(error))


def _subscribe_former_peers(peer: LocalPeer, task: Task) -> None:
    """Keep the replicas of a task's earlier workers and coordinator current, within its squad."""
    workers = (attempt.worker for attempt in peer.home[TaskStore].list_attempts(task))
    for address in sorted(filter(None, {task.origin.moved_from, *workers} - {peer.address})):
        if peer.short_name(address) in list_squad_workers(peer, task.options.squad):
            peer.home[TaskSyncStore].subscribe(task.row_id, address)


def _check_agent_command(peer: LocalPeer, task: Task, action: str) -> None:
    """Raise `UsageError` if a command of the submitter's agent needs the submitter in person."""
    if action in ("accept", "reject"):
        raise UsageError(f"only the user can {action} a result")
    if action in commands.STEERING_ACTIONS and permissions.is_sandbox_disabled(peer, task):
        raise UsageError(
            f"{peer.name} has turned its sandbox off, so only the user may instruct it"
        )


def apply_command_event(peer: LocalPeer, task: Task, event: TaskEvent, sender: str) -> None:
    """Apply one of the submitter's commands once, or tell the submitter why that is impossible.

    Args:
        peer: The local peer.
        task: A task that this peer coordinates in the event's term.
        event: The command.
        sender: The author of any note that the command adds.
    """
    if event.seq <= task.processed_commands:
        return
    peer.home[TaskStore].update(task.row_id, processed_commands=event.seq)
    if not commands.record_chat_message(peer, task, str(event.data.get("chat_message"))):
        return
    if event.action == "stop":  # Version 0.7 cancels a handoff with this command.
        event = replace(event, action="cancel")
    is_final = event.action == "merged" and event.data.get("final") is True
    try:
        if late_reports.reject_earlier_work(peer, task, event, sender):
            return
        if (
            event.action in commands.ATTEMPT_ACTIONS
            and event.attempt != task.attempt
            and not is_final
        ):
            raise UsageError(f"`{event.action}` was meant for an earlier attempt")
        if agent := event.data.get("agent"):
            sender = format_author(sender, to_agent_name(str(agent)))
            _check_agent_command(peer, task, event.action)
        with peer.home.db.savepoint():
            commands.apply_command(peer, task, event.action, event.text, event.data, sender)
    except SomaError as error:
        if task.is_foreign:
            denial = replace(event, action="deny", text=one_line(str(error), 300), data={})
            send_update(peer, task.submitter, denial)
        else:
            commands.report_denied_command(peer, task, str(error))


def apply_worker_event(peer: LocalPeer, task: Task, item: Item, event: TaskEvent) -> str | None:
    """Apply a worker's result, question, failure, refusal or note.

    Returns:
        The reason if the event was refused, otherwise None.
    """
    worker = item.head.author
    store = peer.home[TaskStore]
    runs = [run for run in store.list_runs(task) if run.engine == worker]
    is_current = (task.assignee, task.term, task.attempt) == (worker, event.term, event.attempt)
    # A replica follows only records.
    is_current &= task.is_coordinated_here and task.state in ("running", "cancelled")
    if not is_current or event.action in _PROGRESS_ACTIONS:
        peer.home.attachments.release([item.id])
    if not runs:
        return f"task {task.id[:8]} was never assigned to {worker}"
    receive_incidents(peer, task, worker, event.incidents)
    cost = usage.charge_worker(peer, task, worker, event)
    if event.action in _PROGRESS_ACTIONS:
        if is_current and task.state == "running":
            _record_progress(peer, task, runs[-1], event)
        return None
    if is_current:
        _end_attempt(peer, task, item, event, is_spent=0 < get_portion(peer, task) <= cost)
    return None


def _record_progress(peer: LocalPeer, task: Task, run: AgentRun, event: TaskEvent) -> None:
    """Store whether a worker holds the attempt for a steward's approval."""
    is_held = event.action == "hold"
    reason = f"{peer.short_name(run.engine)} is {one_line(event.text, 300)}" if is_held else ""
    peer.home[TaskStore].set_run_state(run.row_id, HELD if is_held else "busy")
    has_code = is_held and event.reason_code == "access_needed"
    peer.home[TaskStore].update(
        task.row_id, reason=reason, reason_code=event.reason_code if has_code else ""
    )


def _end_attempt(
    peer: LocalPeer, task: Task, item: Item, event: TaskEvent, *, is_spent: bool
) -> None:
    """Apply a worker's final event. `is_spent` is true if the attempt exhausted its budget."""
    store = peer.home[TaskStore]
    worker = item.head.author
    is_result = event.action == "result"
    is_question = event.action == "question" and bool(event.text.strip())
    has_failed = not (is_result or is_question or task.is_saving)
    reason = (one_line(event.text, 300) or event.action) if has_failed else ""
    if (run := store.list_runs(task)[-1]).ended_at is None:
        store.end_run(run.row_id, reason, peer.clock.wall_ms())
    metadata = late_reports.extract_metadata(task, item, event)
    store.update(task.row_id, result=None, result_metadata=metadata)
    artifacts.record_received(peer, store.get_by_row_id(task.row_id), item, "result")
    if not is_result and not is_question and list_bundle_parts(item.head.attachments):
        note = f"{worker} started this task; continue from its work."
        store.add_note(task, "", note, peer.clock.wall_ms())
    if task.state == "cancelled":
        if event.action == "decline":  # Any other report has crossed the cancellation.
            transitions.end_saving(peer, task, one_line(event.text, 300))
    elif is_result:
        transitions.finish_attempt(peer, task, event.text, metadata)
    elif is_question:
        transitions.pause_for_answer(peer, task, event.text, metadata)
    elif event.action == "decline":  # The next assignment prefers another peer.
        transitions.requeue_declined_task(peer, task, worker, reason, event.reason_code)
    elif event.action == "give-up":
        transitions.give_up_attempt(peer, task, reason, metadata)
    elif event.reason_code == "limit_exceeded":
        transitions.fail_at_limit(peer, task, reason)
    elif event.action == "error":
        transitions.fail_budgeted_attempt(peer, task, reason, is_spent=is_spent)
    else:
        transitions.fail_attempt(peer, task, reason, is_permanent=True)
