"""Apply the answers, notes, cancellations and rejections that the user sends from a chat.

Both the submitter and a notifier can read the same chat message. The task's record therefore lists
the messages that were used, and its coordinator applies each of them once, in whichever term.
"""

from __future__ import annotations

from peer.extensions.engines.acp.permissions import is_permission_question
from peer.extensions.tasks.dispatch import assign
from peer.extensions.tasks.lifecycle.leases import is_stale_coordinator
from peer.extensions.tasks.policy.notifiers import is_notifier
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.submission import commands
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.validation import validate_text
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import HumanNeededError, UsageError

CHAT_ACTIONS = ("answer", "tell", "cancel")


def is_acting_notifier(peer: LocalPeer, task: Task) -> bool:
    """Return whether the local peer passes on the user's replies for another machine's task."""
    is_current = task.is_coordinated_here and not is_stale_coordinator(peer)
    return is_current and is_notifier(peer, task) and get_authorization(peer).may_act


def submit_chat_command(
    peer: LocalPeer, task: Task, action: str, text: str, message_id: str
) -> Task | None:
    """Apply a command from the chat, or send it to the task's coordinator.

    Args:
        peer: The task's submitter, or the notifier that coordinates it.
        task: The task.
        action: One of `CHAT_ACTIONS`, or on the submitter also `reject`.
        text: The answer, note or reason.
        message_id: Identifies the chat message on all machines.

    Returns:
        The changed task, or None if the message was used before.

    Raises:
        UsageError: The command does not apply to the task.
        HumanNeededError: The delegation does not cover the command.
    """
    refusal = None
    with peer.home.transaction():
        task = peer.home[TaskStore].get_by_row_id(task.row_id)
        if message_id in task.chat_messages.split():
            return None
        _check_scope(peer, task, action)
        if task.is_coordinated_here:  # A refused answer must not apply to a later question.
            commands.record_chat_message(peer, task, message_id)
        try:
            with peer.home.db.savepoint():
                _apply_command(peer, task, action, text, message_id)
        except UsageError as error:
            refusal = error
    assign.sync_tasks(peer, [task])
    if refusal is not None:
        raise refusal
    return peer.home[TaskStore].get_by_row_id(task.row_id)


def _check_scope(peer: LocalPeer, task: Task, action: str) -> None:
    name = peer.short_name(task.submitter or peer.address)
    actions = (*CHAT_ACTIONS, "reject") if task.is_own else CHAT_ACTIONS
    if action not in actions or not (task.is_own or is_acting_notifier(peer, task)):
        raise HumanNeededError(f"only {name} can {action} task {task.id[:8]}")
    if task.is_foreign and action == "answer" and is_permission_question(task.question or ""):
        raise HumanNeededError(
            f"task {task.id[:8]} asks for a permission, which {peer.name} may not grant",
            f"it waits until {name} is on",
        )


def _apply_command(peer: LocalPeer, task: Task, action: str, text: str, message_id: str) -> None:
    if action == "cancel" and task.state == "done":
        name = peer.short_name(task.submitter or peer.address)
        raise UsageError(f"task {task.id[:8]} is done; merge or cancel it on {name}")
    if task.is_own:
        commands.stage_command(peer, task, action, text, {"chat_message": message_id})
    else:
        text = text if action == "cancel" else validate_text(text)
        commands.apply_command(peer, task, action, text, {}, task.submitter)
