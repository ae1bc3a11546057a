"""Handle the bot's commands on a task, as its submitter or as its delegate."""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from peer.core.local_peer import LocalPeer
from peer.storage.tasks.rows import Task
from peer.tasks.submission.chat_commands import is_acting_delegate, submit_chat_command
from soma_protocol.errors import NotFoundError, SomaError, UsageError

_EFFECTS = {
    "answer": "continues with your answer",
    "tell": "gets your note",
    "cancel": "is cancelled",
}


class TaskCommand(NamedTuple):
    """An answer, note or cancellation for the task with an ID prefix."""

    action: str
    prefix: str
    text: str = ""


def parse_command(text: str) -> TaskCommand | None:
    """Return the command on a task that a chat message consists of, or None."""
    match words := text.split(maxsplit=2):
        case ["/answer" | "/tell" | "/cancel", _, _] | ["/cancel", _]:
            return TaskCommand(words[0][1:], *words[1:])
    return None


def find_task(peer: LocalPeer, command: TaskCommand) -> Task | None:
    """Return a command's task if this machine has submitted it or acts as its delegate."""
    with suppress(NotFoundError, UsageError):
        task = peer.home.tasks.get(command.prefix)
        if task.is_own or is_acting_delegate(peer, task):
            return task
    return None


def run_command(peer: LocalPeer, command: TaskCommand, message_id: str) -> str:
    """Apply a command, and return the reply for the chat, or "" if it was applied before."""
    try:
        task = submit_chat_command(
            peer, peer.home.tasks.get(command.prefix), command.action, command.text, message_id
        )
    except SomaError as error:
        return str(error)
    if task is None:
        return ""
    reply = f"task {task.id[:8]} {_EFFECTS[command.action]}"
    if task.pending_commands:
        reply += f" when {peer.short_name(task.coordinator)} receives this"
    return reply
