"""Send the records of the tasks that this peer coordinates to their subscribers.

Every change raises a task's `revision`, and each subscriber is sent only the latest. A record that
names its recipient as the worker assigns the attempt; a later one that does not cancels it.

Only 100 pages to one peer may lack a receipt, and a sleeping submitter sends none. After 50 such
pages, records therefore go out every half hour, and when the last active task has stopped.

A submitter gets a record even if its attachments cannot be packed, with the cause in its reason.
"""

from __future__ import annotations

from peer.bus.delivery import pushes
from peer.bus.mail.updates import send_update
from peer.coding.tasks.budgets.limits import get_portion
from peer.coding.tasks.lifecycle import faults, leases, transitions
from peer.coding.tasks.lifecycle.context_files import (
    collect_context_files,
)
from peer.coding.tasks.state_keys import RECORDS_SENT_AT
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.sync import TaskSyncStore
from peer.coding.tasks.transfer import artifacts, records
from peer.coding.tasks.transfer.commit_transfer import CommitsMissingError
from peer.coding.tasks.wire.task_messages import (
    Assignment,
    CheckSummary,
    SharedMetadata,
    TaskState,
)
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import is_pool_worker
from soma_protocol import limits
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.messages import Attachment
from soma_protocol.records import replace

THROTTLE_PAGES = limits.stream_pages_unreceipted_max // 2
THROTTLED_INTERVAL_MS = 30 * 60_000
_MAX_CONTEXT_FILES = 50


def publish_records(peer: LocalPeer, *, may_pack: bool = True) -> list[str]:
    """Queue the records that are due, and return their recipients.

    Args:
        peer: The local peer.
        may_pack: False in a tick, which leaves the records with attachments to a worker.
    """
    recipients = list[str]()
    due = list_due_records(peer)
    # The submitter's records can travel with an assignment that a worker is about to pack.
    is_push_coming = not may_pack and any(
        _is_assigned(task, address) and _needs_packing(peer, task, address) for task, address in due
    )
    is_urgent = False
    for task, address in due:
        if _send_record(peer, task, address, may_pack=may_pack):
            recipients.append(address)
            is_urgent |= _is_awaited(task, address, is_push_coming=is_push_coming)
    if is_urgent:  # All records were deferred until now, so that they share one push.
        pushes.expedite_items(peer)
    return list(dict.fromkeys(recipients))


def list_due_records(peer: LocalPeer) -> list[tuple[Task, str]]:
    """Return each task whose record should be sent now, with the recipient's address."""
    unsent = peer.home[TaskSyncStore].list_unsent_records()
    if not unsent or not get_authorization(peer).may_act:
        return []
    is_open = {address: may_send_to(peer, address) for address in {row.address for row in unsent}}
    rows = [(peer.home[TaskStore].get_by_row_id(row_id), address) for row_id, address in unsent]
    return [
        (task, address) for task, address in rows if is_open[address] or _is_assigned(task, address)
    ]


def may_send_to(peer: LocalPeer, address: str) -> bool:
    """Return whether a peer is a member that has not left too many pages unread."""
    if "@" not in peer.short_name(address) and not get_authorization(peer).admits(address):
        return False
    open_pages = peer.home.sent.count_open_pages(address)
    if open_pages < THROTTLE_PAGES:
        return True
    if open_pages >= limits.stream_pages_unreceipted_max:
        return False
    elapsed_ms = peer.clock.wall_ms() - peer.home.state.get(RECORDS_SENT_AT[address])
    return abs(elapsed_ms) >= THROTTLED_INTERVAL_MS or not peer.home[TaskStore].has_active_task()


def _is_assigned(task: Task, address: str) -> bool:
    return (task.state, task.assignee) == ("running", address)


def _is_continued(task: Task) -> bool:
    return task.attempt < task.origin.first_attempt


def _is_awaited(task: Task, address: str, *, is_push_coming: bool) -> bool:
    """Return whether a record's recipient has to act on it, or its user may be waiting for it."""
    if address != task.submitter or _is_assigned(task, address):
        return task.state not in ("merging", "reviewing", "review", "done")
    is_routine = task.state in ("merging", "reviewing") and not task.reason_code
    return not (is_routine or is_push_coming)


def _needs_packing(peer: LocalPeer, task: Task, address: str) -> bool:
    if _is_assigned(task, address):
        return not _is_continued(task) and artifacts.needs_packing(peer, task, "assignment")
    return address == task.submitter and artifacts.needs_packing(peer, task, "replica")


def _send_record(peer: LocalPeer, task: Task, address: str, *, may_pack: bool) -> bool:
    """Queue one record, and return False if it has to wait or the task changed meanwhile."""
    files: tuple[Attachment, ...] = ()
    merge_queue = peer.home[MergeQueueStore].find(task.code.queue)
    try:
        if _needs_packing(peer, task, address):
            if not may_pack:
                return False
            task, files = _pack_attachments(peer, task, address)
        message = _add_context(peer, task, _build_message(peer, task, address), may_embed=may_pack)
        message = records.fit_message(peer, message, address)
    except CommitsMissingError:
        return False
    except (OSError, SomaError) as error:
        is_fault = faults.diagnose_failure(peer, error, uses_git=merge_queue is not None)
        if _is_assigned(task, address) and not is_fault:
            reason = f"cannot send the task to {peer.short_name(address)}: {error}"
            is_permanent = isinstance(error, UsageError)
            transitions.fail_attempt(peer, task, one_line(reason, 300), is_permanent=is_permanent)
        return False
    with peer.home.db.atomic(durable=True):
        current = peer.home[TaskStore].get_by_row_id(task.row_id)
        is_unsent = (task.row_id, address) in peer.home[TaskSyncStore].list_unsent_records()
        if not is_unsent or (current.term, current.revision) != (task.term, task.revision):
            return False
        # A submitter is told only of a tip that the attachments contain.
        if (
            address == task.submitter
            and peer.home[MergeQueueStore].find(task.code.queue) != merge_queue
        ):
            return False
        send_update(peer, address, message, files=files, may_wait=True)
        peer.home[TaskSyncStore].subscribe(task.row_id, address, task.revision)
        peer.home.state.put(RECORDS_SENT_AT[address], peer.clock.wall_ms())
        if message.assignment is not None:
            peer.home[TaskStore].mark_notes_delivered(
                peer.home[TaskStore].list_notes(task, undelivered=True)
            )
    return True


def _pack_attachments(
    peer: LocalPeer, task: Task, address: str
) -> tuple[Task, tuple[Attachment, ...]]:
    """Return the task as it was packed, with its attachments."""
    if _is_assigned(task, address):
        task = artifacts.unpack_received(peer, task)
        return task, artifacts.pack_artifacts(peer, task, address, "assignment")
    try:
        task = artifacts.unpack_pending(peer, task)
        return task, artifacts.pack_artifacts(peer, task, address, "replica")
    except (OSError, SomaError) as error:
        faults.raise_if_faulty(peer, error, uses_git=bool(task.code.queue))
        problem = f"{peer.name} could not send the task's files and commits: {error}"
    reason = "; ".join(filter(None, [one_line(task.reason, 600), problem]))
    return task._replace(reason=reason), ()


def _build_message(peer: LocalPeer, task: Task, address: str) -> TaskState:
    record = records.build_record(peer, task)
    assignment = _build_assignment(peer, task, address) if _is_assigned(task, address) else None
    if assignment is None and address != task.submitter:
        # The worker needs the evidence for its lesson, but gets no output and no paths.
        check = record.result_metadata.check
        verdict = check and CheckSummary(
            status=check.status,
            is_setup=check.is_setup,
            is_flaky=check.is_flaky,
            base_status=check.base_status,
            coverage=check.coverage,
        )
        record = replace(
            record, result=None, result_metadata=SharedMetadata(check=verdict), notes=()
        )
    if address != task.submitter:
        record = replace(record, usage=())
    return TaskState(task=record, epoch=peer.home.state.epoch, assignment=assignment)


def _add_context(peer: LocalPeer, task: Task, message: TaskState, *, may_embed: bool) -> TaskState:
    """Add to a pool worker's assignment the context that it cannot read without a cluster key."""
    assignment = message.assignment
    if assignment is None or not is_pool_worker(task.assignee or ""):
        return message
    from peer.coding.pools.insights import collect_pool_context

    texts = {**assignment.context_files, **collect_pool_context(peer, task, may_embed=may_embed)}
    return replace(message, assignment=replace(assignment, context_files=texts))


def _build_assignment(peer: LocalPeer, task: Task, worker: str) -> Assignment:
    name = peer.short_name(worker)
    return Assignment(
        lease_ms=leases.lease_duration_ms(peer, peer.home.neighbours.all().get(name), name),
        micro_usd=get_portion(peer, task),
        is_continued=_is_continued(task),
        epoch=leases.get_assigned_epoch(peer, task),
        context_files=dict(list(collect_context_files(peer, task).items())[-_MAX_CONTEXT_FILES:]),
    )
