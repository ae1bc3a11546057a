"""Run the attempts that another peer assigns to this one: the worker's side of `assign`.

While it has an attempt, a replica moves through the states `waiting` (for an approval), `open` and
`running` like a local task. The attempt ends in the same transaction that queues its report, and
the replica then waits for the coordinator's next record.
"""

from __future__ import annotations

from peer.bus.mail.updates import flush_outbox, send_update
from peer.coding.tasks.budgets.limits import set_portion
from peer.coding.tasks.dispatch.capacity import get_local_capacity
from peer.coding.tasks.lifecycle import faults, kept_work, transitions
from peer.coding.tasks.lifecycle.leases import MIN_OFFLINE_WORK_MS, is_lost_epoch
from peer.coding.tasks.lifecycle.updates import report_to_coordinator
from peer.coding.tasks.policy import permissions, stolen_keys
from peer.coding.tasks.policy.provenance import is_approved
from peer.coding.tasks.policy.workers import (
    accepts_tasks,
    describe_non_worker,
    get_worker_setting,
)
from peer.coding.tasks.repository import network_access
from peer.coding.tasks.state_keys import CAPACITY
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import LOCAL_WORKERS, UNASSIGNED, ResultMetadata, Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.heartbeat import Capacity
from peer.coding.tasks.wire.task_messages import Assignment, TaskEvent, TaskRecord
from peer.coding.tasks.wire.task_records import RepositoryConfig
from peer.coding.tasks.wire.tasks import WORK_VERSION
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical, wire
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.records import replace

_LATE_REPORT_WAIT_MS = 90_000  # A message takes up to 40 seconds each way over git.


def start_assignment(peer: LocalPeer, task: Task, assignment: Assignment) -> str | None:
    """Queue an attempt that was just assigned to the local peer, or reply with a refusal.

    Must be called inside a transaction.

    Args:
        peer: The local peer.
        task: The replica, with the record that assigned the attempt.
        assignment: The terms of the attempt.

    Returns:
        The reason if permissions refused the task, otherwise None.
    """
    home = peer.home
    now_ms = peer.clock.wall_ms()
    _apply_terms(peer, task, assignment)
    home[TaskStore].update(task.row_id, assignee=LOCAL_WORKERS)
    home[TaskStore].set_replica_state(task, "open", now_ms)
    task = home[TaskStore].get_by_row_id(task.row_id)
    if is_lost_epoch(peer, assignment.epoch):
        reason = f"{peer.name} was restored or reset after this task was assigned"
        transitions.end_assignment(peer, task, "decline", reason)
        return None
    if assignment.is_continued:
        transitions.end_assignment(peer, task, "decline", "the attempt had already ended")
        return None
    if not task.options.on and not accepts_tasks(peer, peer.name, task.submitter):
        # The coordinator has an outdated heartbeat, and can choose another member.
        transitions.end_assignment(peer, task, "decline", describe_non_worker(peer.name))
        return None
    try:
        if rule := permissions.admit_foreign_task(peer, task):
            home[TaskStore].update(task.row_id, state="waiting", awaiting_approval=True)
            report_to_coordinator(peer, task, "hold", f"waiting for a steward's approval: {rule}")
        elif blocker := network_access.find_attempt_blocker(peer, task):
            _wait_for_access(peer, task, blocker)
        elif kept_work.load_kept_work(peer, task):  # The assignment has crossed its late report.
            home[TaskStore].update(
                task.row_id, state="waiting", not_before_ms=now_ms + _LATE_REPORT_WAIT_MS
            )
    except (HumanNeededError, UsageError) as error:
        transitions.end_assignment(peer, task, "refuse", f"{peer.name} refused: {error}")
        return str(error)
    return None


def release_held_task(peer: LocalPeer, task: Task) -> None:
    """Let a task continue that no longer needs a steward's approval. Call inside a transaction."""
    if task.is_replica and (blocker := network_access.find_attempt_blocker(peer, task)):
        _wait_for_access(peer, task, blocker)
        return
    peer.home[TaskStore].approve(task.id, peer.clock.wall_ms())
    if task.is_replica:
        report_to_coordinator(peer, task, "start")


def _wait_for_access(peer: LocalPeer, task: Task, blocker: network_access.AccessBlocker) -> None:
    """Hold an attempt until its requests are approved, or decline it if they cannot be."""
    reason, reason_code = blocker
    if reason_code == "access_needed":
        peer.home[TaskStore].update(
            task.row_id,
            state="waiting",
            awaiting_approval=True,
            reason=reason,
            reason_code=reason_code,
        )
        report_to_coordinator(peer, task, "hold", reason, reason_code)
    else:
        transitions.end_assignment(peer, task, "decline", reason, reason_code=reason_code)


def _apply_terms(peer: LocalPeer, task: Task, assignment: Assignment) -> None:
    """Store an attempt's lease, limits and context. The limits also cover earlier local usage."""
    home = peer.home
    check = task.result_metadata.check
    home[TaskStore].update(
        task.row_id,
        lease_ms=max(assignment.lease_ms, MIN_OFFLINE_WORK_MS),
        result=None,
        result_metadata=ResultMetadata(
            check=check, commit_message=task.result_metadata.commit_message
        ),
        context_files=assignment.context_files,
    )
    set_portion(peer, task, assignment.micro_usd)


def send_decline(peer: LocalPeer, coordinator: str, record: TaskRecord, text: str) -> None:
    """Decline an assignment for which no replica was stored. Call inside a transaction."""
    event = TaskEvent(
        task=record.id, term=record.term, attempt=record.attempt, action="decline", text=text
    )
    send_update(peer, coordinator, event)


def holds_attempt(peer: LocalPeer, task: Task) -> bool:
    """Return whether the local peer has an unfinished attempt at another coordinator's task."""
    return task.is_replica and task.runs_here


def save_cancelled_attempt(peer: LocalPeer, task: Task, record: TaskRecord) -> None:
    """End any local attempt, and have a worker deliver the task's files. Call in a transaction."""
    store = peer.home[TaskStore]
    store.update(task.row_id, **transitions.assign_saving(task))
    store.update(task.row_id, reason=record.reason, reason_code=record.reason_code, carried_term=0)
    store.set_replica_state(task, "cancelled", peer.clock.wall_ms())


def report_stopped_attempt(peer: LocalPeer, task: Task) -> None:
    """Report the usage of a local attempt that its coordinator has ended, in a transaction."""
    if holds_attempt(peer, task) and any(peer.home[TaskStore].sum_local_usage(task)):
        report_to_coordinator(peer, task, "decline")


def report_start(peer: LocalPeer, task: Task) -> None:
    """Tell the coordinator of a task that may have been held that it has now started."""
    if task.is_coordinated_here:
        return
    merge_queue = peer.home[MergeQueueStore].find(task.code.queue)
    config = merge_queue.state.config if merge_queue else RepositoryConfig()
    if config.hosts or config.ports or is_approved(peer, task):
        with peer.home.transaction():
            report_to_coordinator(peer, task, "start")
        flush_outbox(peer, [task.coordinator], in_background=True)


def cancel_unauthorized_tasks(peer: LocalPeer) -> None:
    """End the tasks, and their subtasks, whose submitter or coordinator is halted or removed.

    A stolen peer would not cancel them itself. Tasks that came under a stolen key end too.
    """
    stolen_signers = stolen_keys.list_stolen_signers(peer)
    thefts = {
        address: stolen_keys.describe_stolen_key(peer, address) for address, _ in stolen_signers
    }
    store = peer.home[TaskStore]
    for task in store.list_foreign(peer.address):
        problems = (
            _describe_lost_rights(peer, address) or thefts.get(address)
            for address in (task.submitter, task.coordinator)
        )
        reason = next(filter(None, problems), None)
        if reason is None:
            continue
        now_ms = peer.clock.wall_ms()
        with peer.home.db.atomic(durable=True):
            current = store.get_by_row_id(task.row_id)
            if holds_attempt(peer, current):
                transitions.end_assignment(peer, current, "decline", reason)
                if current.is_foreign:
                    store.set_replica_state(current, "cancelled", now_ms)
                    peer.home[TaskStore].update(current.row_id, reason=reason)
            elif not current.is_finished:
                transitions.apply_cancellation(peer, current, reason)
            pending = store.list_subtasks(task)
            while pending:
                subtask = pending.pop()
                pending += store.list_subtasks(subtask)
                if not subtask.is_finished:
                    transitions.apply_cancellation(peer, subtask, reason)
    for address, key in stolen_signers:
        stolen_keys.forget_signer(peer, address, key)


def _describe_lost_rights(peer: LocalPeer, address: str) -> str | None:
    authorization = get_authorization(peer)
    name = peer.short_name(address) if address else "@"
    if "@" in name:
        return None  # The local peer, or a peer in another cluster.
    if not authorization.admits(address):
        return f"{name} is no longer a member"
    return f"{name} is halted" if authorization.get_halts_for(address) else None


def record_capacity(peer: LocalPeer, *, may_act: bool) -> None:
    """Store how many more tasks this peer can take and which it holds, for its next heartbeat.

    Tasks whose approval a steward denied are reported to the peers that assigned them.

    Args:
        peer: The local peer.
        may_act: False if the peer is halted, in which case it advertises no capacity.
    """
    tasks = peer.home[TaskStore]
    for task in tasks.list_unreported_denials() if may_act else ():
        with peer.home.transaction():
            transitions.end_assignment(peer, task, "refuse", task.reason)
    if (fault := faults.review_fault(peer)) and may_act:
        _hand_back_unstarted(peer, fault)
    if peer.is_resident or tasks.list_foreign(peer.address):
        faults.keep_reserve(peer)
    capacity = Capacity(free_slots=0, version=WORK_VERSION)
    if may_act:
        capacity = get_local_capacity(peer)
    capacity = replace(capacity, worker=get_worker_setting(peer))
    encoded = canonical.encode(wire.dump(capacity))
    if peer.home.state.get(CAPACITY) != encoded:
        with peer.home.transaction(durable=False):
            peer.home.state.put(CAPACITY, encoded)


def _hand_back_unstarted(peer: LocalPeer, fault: str) -> None:
    """Note a fault on the local tasks, and give up those that another member could start."""
    store = peer.home[TaskStore]
    with peer.home.transaction():
        for task in store.list_by_state(("open", "running", "merging")):
            if not (task.is_coordinated_here if task.state == "merging" else task.runs_here):
                continue
            faults.record_fault_incident(peer, task, fault)
            can_move = task.state == "open" and task.options.squad and not task.options.on
            if not can_move or task.result is not None:
                continue
            if task.is_replica:
                reason = f"{peer.name} {fault}"
                transitions.release_task(peer, task, reason, reason_code="machine_fault")
            else:
                store.set_assignee(task, UNASSIGNED)
