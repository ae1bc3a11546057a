"""Follow a standby that has taken over, as a worker, a former coordinator or the submitter.

A standby proves its term with the signed succession, which its `move` and all its records carry.
Every function must be called inside a transaction.
"""

from __future__ import annotations

from peer.core.local_peer import LocalPeer
from peer.storage.tasks.rows import Task
from peer.tasks.lifecycle import leases
from peer.tasks.policy.succession import is_genuine, may_coordinate
from peer.tasks.replication import adoption, replica, takeover
from soma_protocol.errors import UsageError
from soma_protocol.messages import Item
from soma_protocol.records import replace
from soma_protocol.succession import Succession
from soma_protocol.task_messages import TaskEvent, TaskRecord, TaskState


def receive_announcement(peer: LocalPeer, author: str, event: TaskEvent) -> str | None:
    """Apply the `move` of a submitter or a standby, and return the reason if it was refused."""
    succession = event.succession
    if succession is None:
        return replica.begin_term(peer, author, event)
    submitter = str(event.data.get("submitter"))
    if not _is_entitled(peer, author, submitter, event.task, event.term, succession):
        return f"task {event.task[:8]}: {author} has no right to term {event.term}"
    if submitter != peer.address:
        return replica.begin_term(peer, submitter, replace(event, data={"coordinator": author}))
    if peer.home.tasks.exists(event.task):  # The replica stays usable until a record arrives.
        takeover.record_announced_term(peer, peer.home.tasks.get(event.task), event.term)
    return None


def _is_entitled(
    peer: LocalPeer, author: str, submitter: str, task_id: str, term: int, succession: Succession
) -> bool:
    return (
        term > succession.term
        and may_coordinate(peer, succession, term, author)
        and is_genuine(peer, succession, submitter, task_id)
    )


def receive_record(peer: LocalPeer, item: Item, message: TaskState) -> str | None:
    """Store a record, after following its author if that has taken over; see `store_record`."""
    record = message.task
    author = item.head.author
    succession = record.origin.succession
    store = peer.home.tasks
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
        event = TaskEvent(
            task=task.id, term=record.term, action="move", data={"coordinator": author}
        )
        replica.begin_term(peer, task.submitter, event)
        return replica.store_record(peer, item, message)
    if _lacks_decision(task, record):
        takeover.hand_over(peer, [task], author, record.term)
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
    if task.options.on_submitter or task.options.on == peer.name:  # The poll preceded this record.
        poll = TaskEvent(task=task.id, term=record.term, action="poll")
        adoption.answer_poll(peer, store.get(task.id), author, poll)
    return None


def _lacks_decision(task: Task, record: TaskRecord) -> bool:
    """Return whether a standby has missed a command that the user cannot simply send again."""
    has_retry = any(command.action == "retry" for command in task.pending_commands)
    return (
        record.processed_commands < task.processed_commands
        or (task.is_merged and not record.code.merged)
        or (task.state == "cancelled" != record.state and not has_retry)
    )
