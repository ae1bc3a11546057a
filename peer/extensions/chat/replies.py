"""Handle the bot's commands on a task, as its submitter or as its notifier.

Only the submitter returns a result, because it may have merged it, and must reserve the budget for
another attempt. A request for output is stored until the task's worker has answered.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from peer.extensions.chat.content import quote_text
from peer.extensions.chat.state_keys import TELEGRAM_TAILS
from peer.extensions.chat.task_commands import is_acting_notifier, submit_chat_command
from peer.extensions.code.merging.refresh import refresh_queues
from peer.extensions.tasks.hooks import TaskHooks
from peer.extensions.tasks.lifecycle import transitions
from peer.extensions.tasks.lifecycle.evidence import qualify_state
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.submission.commands import record_chat_message
from peer.extensions.tasks.submission.drafts import reject_draft
from peer.extensions.tasks.task_paths import get_task_dir
from peer.extensions.tasks.task_secrets import list_task_directories, open_detector
from peer.extensions.tasks.transfer.attempt_logs import MAX_ATTEMPT_BYTES, read_log_tail
from peer.extensions.tasks.transfer.live_output import request_output
from peer.extensions.tasks.views.tasks import describe_agent
from peer.extensions.tasks.wire.tasks import PLAN
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.secrets import SecretDetector
from peer.kernel.base.text import one_line
from peer.kernel.extension_points import list_hooks
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError

_OUTPUT_WAIT_MS = 3 * 60_000
_MAX_TAIL_LINES = 20
_MAX_TAIL_CHARS = 1_500
_EFFECTS = {
    "answer": "continues with your answer",
    "tell": "gets your note",
    "cancel": "is cancelled",
    "return": "goes back to its agent",
}


class TaskCommand(NamedTuple):
    """A command, without its slash, for the task with an ID prefix."""

    action: str
    prefix: str
    text: str = ""


def parse_command(text: str) -> TaskCommand | None:
    """Return the command on a task that a chat message consists of, or None."""
    match words := text.split(maxsplit=2):
        case ["/answer" | "/tell" | "/cancel" | "/return", _, _] | ["/cancel" | "/tail", _]:
            return TaskCommand(words[0][1:], *words[1:])
    return None


def find_task(peer: LocalPeer, command: TaskCommand) -> Task | None:
    """Return a command's task if this machine has submitted it or acts as its notifier."""
    with suppress(NotFoundError, UsageError):
        task = peer.home[TaskStore].get(command.prefix)
        if task.is_own or is_acting_notifier(peer, task):
            return task
    return None


def needs_submitter(task: Task, command: TaskCommand) -> bool:
    """Return whether a notifier must leave a valid command to the task's submitter."""
    is_return = command.action == "return" and transitions.is_allowed(task, "rejected")
    return is_return and task.is_foreign


def run_command(peer: LocalPeer, command: TaskCommand, message_id: str, bot_id: str) -> str:
    """Apply a command, and return the reply, or "" if it was applied before or is answered later.

    Args:
        peer: The local peer.
        command: The command.
        message_id: Identifies its chat message on all machines.
        bot_id: The fingerprint of the bot.
    """
    try:
        stored = peer.home[TaskStore].get(command.prefix)
        if message_id in stored.chat_messages.split():
            return ""
        if find_task(peer, command) is None:
            name = peer.short_name(stored.submitter)
            raise HumanNeededError(f"only {name} can {command.action} task {stored.id[:8]}")
        if command.action == "tail":
            _queue_tail(peer, stored, message_id, bot_id)
            return ""
        if command.action == "return":
            task = _return_result(peer, stored, command.text, message_id)
        else:
            task = submit_chat_command(peer, stored, command.action, command.text, message_id)
    except SomaError as error:
        return str(error)
    if task is None:
        return ""
    reply = f"task {task.id[:8]} {_EFFECTS[command.action]}"
    if task.pending_commands:
        reply += f" when {peer.short_name(task.coordinator)} receives this"
    return reply


def _return_result(peer: LocalPeer, task: Task, text: str, message_id: str) -> Task | None:
    if task.is_foreign:
        with peer.home.transaction():  # The submitter must not apply it to a later result.
            _record_message(peer, task, message_id)
        raise UsageError(f"task {task.id[:8]} has no result to return; use /tell ID TEXT")
    if task.method == PLAN:
        return reject_draft(peer, task.id, text)
    if task.code.landed:
        refresh_queues(peer)  # The user may have merged the task by hand.
    for hooks in list_hooks(TaskHooks):
        if returned := hooks.reject_result(peer, task, text):
            return returned
    return submit_chat_command(peer, task, "reject", text, message_id)


def _record_message(peer: LocalPeer, task: Task, message_id: str) -> None:
    record_chat_message(peer, peer.home[TaskStore].get_by_row_id(task.row_id), message_id)


def _load_tails(peer: LocalPeer, bot_id: str) -> dict[str, int]:
    return dict(canonical.decode(peer.home.state.get(TELEGRAM_TAILS[bot_id]) or b"{}"))


def _queue_tail(peer: LocalPeer, task: Task, message_id: str, bot_id: str) -> None:
    with peer.home.transaction():
        tails = {task.id: peer.clock.wall_ms()} | _load_tails(peer, bot_id)
        peer.home.state.put(TELEGRAM_TAILS[bot_id], canonical.encode(tails))
        if task.is_coordinated_here:
            _record_message(peer, task, message_id)


def is_awaiting_output(peer: LocalPeer) -> bool:
    """Return whether a recent `/tail` of any bot is unanswered."""
    return any(
        abs(peer.clock.wall_ms() - asked_ms) < _OUTPUT_WAIT_MS
        for bot_id in peer.home.state.list_suffixes(TELEGRAM_TAILS)
        for asked_ms in _load_tails(peer, bot_id).values()
    )


def send_tails(peer: LocalPeer, bot_id: str, send: Callable[[str], None]) -> None:
    """Answer each `/tail` of a bot whose output has arrived or is overdue, by calling `send`."""
    tails = _load_tails(peer, bot_id)
    for task_id, asked_ms in list(tails.items()):
        if task := find_task(peer, TaskCommand("tail", task_id)):
            is_current = task.state != "submitted" and request_output(peer, task)
            if not is_current and abs(peer.clock.wall_ms() - asked_ms) < _OUTPUT_WAIT_MS:
                continue
            send(_format_tail(peer, task, is_current=is_current))
        else:
            send(f"{peer.name} no longer has task {task_id[:8]}; send /tail again")
        del tails[task_id]
        with peer.home.transaction():
            peer.home.state.put(TELEGRAM_TAILS[bot_id], canonical.encode(tails))


def _format_tail(peer: LocalPeer, task: Task, *, is_current: bool) -> str:
    # Masking comes first, because a credential that is cut is no longer recognized.
    detector = SecretDetector(peer, list_task_directories(peer, task), includes_settings=True)
    log = detector.mask(read_log_tail(get_task_dir(peer, task.id), MAX_ATTEMPT_BYTES))
    tail = "\n".join(log.rstrip()[-_MAX_TAIL_CHARS:].splitlines()[-_MAX_TAIL_LINES:])
    lines = [format_task(peer, task)]
    if not is_current:
        lines.append("Its worker did not answer in time, so newer output may be missing.")
    lines.append(f"Latest output:{quote_text(tail)}" if tail else "No output has arrived.")
    return "\n".join(lines)


def format_task(peer: LocalPeer, task: Task) -> str:
    """Return a task's state and title, with its quoted question, result or reason."""
    outcome = task.question if task.state == "needs_input" else task.result or task.reason
    state = qualify_state(task) + (f" ({agent})" if (agent := describe_agent(peer, task)) else "")
    mask = open_detector(peer, task).mask
    title = one_line(mask(task.text), 80)
    return f"{task.id[:8]} {state}: {title}{quote_text(mask(outcome or ''))}"
