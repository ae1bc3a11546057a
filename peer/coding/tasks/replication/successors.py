"""Follow a standby that has taken over, as a worker, a former coordinator or the submitter.

A standby proves its term with the signed succession, which its `move` and all its records carry.
Every function must be called inside a transaction.
"""

from __future__ import annotations

from peer.coding.tasks.lifecycle import leases
from peer.coding.tasks.policy.succession import is_genuine, may_coordinate
from peer.coding.tasks.replication import coordinator, replica, takeover
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.succession import Succession
from peer.coding.tasks.wire.task_messages import TaskEvent, TaskRecord, TaskState
from peer.home.local_peer import LocalPeer
from peer.trust.governance.squads import list_squads_of
from soma_protocol.errors import UsageError
from soma_protocol.messages import Item


def receive_announcement(peer: LocalPeer, author: str, event: TaskEvent) -> str | None:
    """Apply the `move` of a submitter or a standby, and return the reason if it was refused."""
    succession = event.succession
    if succession is None:
        return replica.begin_term(peer, author, event)
    submitter = str(event.data.get("submitter"))
    if not _is_entitled(peer, author, submitter, event.task, event.term, succession):
        return f"task {event.task[:8]}: {author} has no right to term {event.term}"
    if submitter != peer.address:
        return _enter_term(peer, submitter, event.task, event.term, author)
    if peer.home[TaskStore].exists(event.task):  # The replica stays usable until a record arrives.
        takeover.record_announced_term(peer, peer.home[TaskStore].get(event.task), event.term)
    return None


def _enter_term(peer: LocalPeer, submitter: str, task_id: str, term: int, owner: str) -> str | None:
    """Follow the standby of another peer's task, and return the reason if that was refused."""
    task = peer.home[TaskStore].get(task_id) if peer.home[TaskStore].exists(task_id) else None
    event = TaskEvent(task=task_id, term=term, action="move", data={"coordinator": owner})
    problem = replica.begin_term(peer, submitter, event)
    if task is not None and task.is_coordinated_here and task.term < term and not problem:
        # The standby may hide its term from the submitter, which would go on watching this peer.
        coordinator.send_resignation(peer, submitter, task_id, task.term, term)
    return problem


def _is_entitled(
    peer: LocalPeer, author: str, submitter: str, task_id: str, term: int, succession: Succession
) -> bool:
    if peer.home[TaskStore].exists(task_id):
        is_in_squad = peer.home[TaskStore].get(task_id).options.squad in list_squads_of(
            peer, author
        )
    else:
        is_in_squad = bool({*list_squads_of(peer, author)} & {*list_squads_of(peer, submitter)})
    return (
        is_in_squad
        and term > succession.term
        and may_coordinate(peer, succession, term, author)
        and is_genuine(peer, succession, submitter, task_id)
    )


def receive_record(peer: LocalPeer, item: Item, message: TaskState) -> str | None:
    """Store a record, after following its author if that has taken over; see `store_record`."""
    record = message.task
    author = item.head.author
    succession = record.origin.succession
    store = peer.home[TaskStore]
    task = store.get(record.id) if store.exists(record.id) else None
    if (
        task is None
        or succession is None
        or record.term <= task.term
        or not _is_entitled(
            peer, author, task.submitter or peer.address, task.id, record.term, succession
        )
    ):
        return replica.store_record(peer, item, message)
    if task.is_foreign:
        _enter_term(peer, task.submitter, task.id, record.term, author)
        return replica.store_record(peer, item, message)
    if _lacks_decision(task, record):
        takeover.resubmit_tasks(peer, [task], author, record.term)
        peer.home.attachments.release([item.id])
        return None
    try:
        with peer.home.db.savepoint():
            leases.presume_silent(peer, task.coordinator)
            takeover.follow_standby(peer, task, author, record.term, succession)
            if problem := replica.store_record(peer, item, message):
                raise UsageError(problem)
    except UsageError as error:
        peer.home.attachments.release([item.id])
        return str(error)
    return None


def _lacks_decision(task: Task, record: TaskRecord) -> bool:
    """Return whether a standby has missed a command that the user cannot simply send again."""
    has_retry = any(command.action == "retry" for command in task.pending_commands)
    return (
        record.processed_commands < task.processed_commands
        or (task.is_merged and not record.code.merged)
        or (task.state == "cancelled" != record.state and not has_retry)
    )
