"""Route a received message about a task to the role that this peer has in that task."""

from __future__ import annotations

from peer.coding.tasks.dispatch import assignee, late_reports
from peer.coding.tasks.policy import stolen_keys
from peer.coding.tasks.replication import (
    coordinator,
    replica,
    standby,
    successors,
    takeover,
)
from peer.coding.tasks.state_keys import PRESUMED_SILENT_AT
from peer.coding.tasks.storage.rows import LOCAL_PEER, Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.sync import TaskSyncStore
from peer.coding.tasks.submission import commands
from peer.coding.tasks.transfer import (
    artifacts,
    commit_transfer,
    live_output,
)
from peer.coding.tasks.wire.task_messages import (
    TaskCommits,
    TaskEvent,
    TaskRequest,
    TaskState,
    TaskSubmission,
)
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.members import is_stolen_key
from soma_protocol.messages import Item
from soma_protocol.records import replace


def receive_task_message(peer: LocalPeer, item: Item, audience: str) -> str | None:
    """Apply a direct submission, record or event. Must be called inside a transaction.

    Args:
        peer: The local peer.
        item: The message.
        audience: The audience of its page.

    Returns:
        The problem to report if the message was refused, otherwise None.
    """
    if audience != peer.address:
        return None
    takeover.check_own_epoch(peer)
    if reason := _check_signer(peer, item):
        _refuse_message(peer, item, reason)
    else:
        reason = _route_message(peer, item)
    return None if reason is None else f"task message {item.id[:8]} refused: {reason}"


def _route_message(peer: LocalPeer, item: Item) -> str | None:
    body = item.body
    if isinstance(body, TaskSubmission | TaskState) and standby.is_for_standby(body):
        return _receive_copy(peer, item, body)
    if isinstance(body, TaskSubmission):
        return coordinator.receive_submission(peer, item, body)
    if isinstance(body, TaskState):
        return successors.receive_record(peer, item, body)
    if isinstance(body, TaskCommits):
        return commit_transfer.handle_commits_message(peer, item)
    if isinstance(body, TaskEvent):
        is_live = body.action in live_output.ACTIONS
        return (live_output.receive_event if is_live else _receive_event)(peer, item, body)
    assert isinstance(body, TaskRequest)
    return "this kind is valid only inside an approval"


def _receive_copy(peer: LocalPeer, item: Item, body: TaskSubmission | TaskState) -> str | None:
    """Keep a message for a later term, and apply the commands that were sent to an earlier one."""
    if problem := standby.store_message(peer, item, body):
        return problem
    if isinstance(body, TaskState):
        replica.stop_cancelled_attempt(peer, body.task, item.head.author)
        return None
    store = peer.home[TaskStore]
    previous_seq = body.task.processed_commands
    for command in body.commands if store.is_coordinated_here(body.task.id) else ():
        task = store.get(body.task.id)
        is_same = (task.submitter, task.succession) == (
            item.head.author,
            body.task.origin.succession,
        )
        # A rebase names another queue, and a missed command calls for a new submission.
        is_next = command.action != "rebase" and previous_seq <= task.processed_commands
        previous_seq = command.seq
        if is_same and is_next and command.term < task.term:
            event = replace(command, task=task.id, term=task.term)
            coordinator.apply_command_event(peer, task, event, task.submitter)
    return None


def _check_signer(peer: LocalPeer, item: Item) -> str | None:
    """Record a message's key, or return a reason if it was withdrawn after the message arrived."""
    author = item.head.author
    key = peer.home.messages.get(item.id).key
    if key is None or "@" in peer.short_name(author):
        return None
    if is_stolen_key(peer, author, key):
        return stolen_keys.describe_stolen_key(peer, author)
    if stolen_keys.list_stolen_signers(peer):  # Otherwise, a new task would end with the thief's.
        assignee.cancel_unauthorized_tasks(peer)
    stolen_keys.record_signer(peer, author, key)
    return None


def _refuse_message(peer: LocalPeer, item: Item, reason: str) -> None:
    """Drop a message, and tell its author, who may really have sent it and be waiting."""
    peer.home.attachments.release([item.id])
    if not get_authorization(peer).admits(item.head.author):
        return
    if isinstance(item.body, TaskSubmission):
        coordinator.reply_to_batch(peer, [item], "deny", reason)
    elif isinstance(item.body, TaskState) and item.body.assignment is not None:
        assignee.send_decline(peer, item.head.author, item.body.task, reason)


def _receive_event(peer: LocalPeer, item: Item, event: TaskEvent) -> str | None:
    author = item.head.author
    task = peer.home[TaskStore].get(event.task) if peer.home[TaskStore].exists(event.task) else None
    if event.assigner is not None:
        peer.home.state.delete(PRESUMED_SILENT_AT[author])  # A replaced peer is alive after all.
        return late_reports.store_report(peer, item, event)
    if task is not None and event.action in coordinator.WORKER_ACTIONS:
        return coordinator.apply_worker_event(peer, task, item, event)
    if task is not None and event.action == "rebase" and _is_commanded(task, author, event):
        coordinator.apply_command_event(peer, task, event, author)
        artifacts.record_received(peer, task, item, "rebase", keeps_code=True)
        return None
    peer.home.attachments.release([item.id])
    if event.action == "move":
        return successors.receive_announcement(peer, author, event)
    if event.action in (*commands.ACTIONS, "sync"):
        return _receive_command(peer, task, author, event)
    if task is None:
        return f"task {event.task[:8]} is not known to this peer"
    return _receive_reply(peer, task, author, event)


def _is_commanded(task: Task, author: str, event: TaskEvent) -> bool:
    """Return whether the submitter has sent an event to its coordinator in the current term."""
    return (task.submitter, task.coordinator, task.term) == (author, LOCAL_PEER, event.term)


def _receive_command(
    peer: LocalPeer, task: Task | None, author: str, event: TaskEvent
) -> str | None:
    if task is not None and task.is_own and event.action == "sync":
        takeover.repeat_announcement(peer, task, author, event.term)
        return None
    if task is not None and task.submitter != author:
        return f"task {task.id[:8]} was not submitted by {author}"
    if task is not None and _is_commanded(task, author, event):
        if event.action == "sync":
            peer.home[TaskSyncStore].raise_revision(task.row_id)
        else:
            coordinator.apply_command_event(peer, task, event, author)
    else:
        coordinator.send_resignation(peer, author, event.task, event.term, task.term if task else 0)
    return None


def _receive_reply(peer: LocalPeer, task: Task, author: str, event: TaskEvent) -> str | None:
    if event.term != task.term:
        return None
    if event.action == "deny" and author == task.coordinator:
        replica.handle_denial(peer, task, event)
    elif event.action == "resign" and author == task.coordinator and task.is_own:
        takeover.record_resignation(peer, task, event.seq)
    else:
        return f"task {task.id[:8]}: {author} may not send the action {event.action}"
    return None
