"""Handle the bot's commands on a task, as its submitter or as its notifier.

Both can read the same chat message. The task's record therefore lists the messages that were used,
and its coordinator applies each of them once, in whichever term.

Only the submitter rejects a result, because it may have merged it, and must reserve the budget for
another attempt. A request for output is stored until the task's worker has answered.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from peer.extensions.chat.content import quote_text
from peer.extensions.chat.operation_commands import run_operation
from peer.extensions.chat.state_keys import TELEGRAM_TAILS
from peer.extensions.engines.acp.permissions import is_permission_question
from peer.extensions.tasks.dispatch import assign
from peer.extensions.tasks.lifecycle import transitions
from peer.extensions.tasks.lifecycle.evidence import qualify_state
from peer.extensions.tasks.lifecycle.leases import is_stale_coordinator
from peer.extensions.tasks.policy.notifiers import is_notifier
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.submission.commands import apply_command, record_chat_message
from peer.extensions.tasks.task_paths import get_task_dir
from peer.extensions.tasks.task_secrets import list_task_directories, open_detector
from peer.extensions.tasks.transfer.attempt_logs import MAX_ATTEMPT_BYTES, read_log_tail
from peer.extensions.tasks.transfer.live_output import request_output
from peer.extensions.tasks.views.tasks import describe_agent
from peer.interfaces.operation import find_operation
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.secrets import SecretDetector
from peer.kernel.base.text import one_line
from peer.kernel.base.validation import validate_text
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError

_OUTPUT_WAIT_MS = 3 * 60_000
_MAX_TAIL_LINES = 20
_MAX_TAIL_CHARS = 1_500
# The commands that a notifier may apply, with their effects.
_EFFECTS = {
    "answer": "continues with your answer",
    "tell": "gets your note",
    "cancel": "is cancelled",
}


class TaskCommand(NamedTuple):
    """A command, without its slash, for the task with an ID prefix."""

    action: str
    prefix: str
    text: str = ""


def parse_command(text: str) -> TaskCommand | None:
    """Return the command on a task that a chat message consists of, or None."""
    match words := text.split(maxsplit=2):
        case ["/answer" | "/tell" | "/cancel" | "/reject", _, _] | ["/cancel" | "/tail", _]:
            return TaskCommand(words[0][1:], *words[1:])
    return None


def is_acting_notifier(peer: LocalPeer, task: Task) -> bool:
    """Return whether the local peer passes on the user's replies for another machine's task."""
    is_current = task.is_coordinated_here and not is_stale_coordinator(peer)
    return is_current and is_notifier(peer, task) and get_authorization(peer).may_act


def find_task(peer: LocalPeer, command: TaskCommand) -> Task | None:
    """Return a command's task if this machine has submitted it or acts as its notifier."""
    with suppress(NotFoundError, UsageError):
        task = peer.home[TaskStore].get(command.prefix)
        if task.is_own or is_acting_notifier(peer, task):
            return task
    return None


def needs_submitter(task: Task, command: TaskCommand) -> bool:
    """Return whether a notifier must leave a valid command to the task's submitter."""
    is_rejection = command.action == "reject" and transitions.is_allowed(task, "rejected")
    return is_rejection and task.is_foreign


def run_command(peer: LocalPeer, command: TaskCommand, message_id: str, bot_id: str) -> str:
    """Apply a command, and return the reply, or "" if it was applied before or is answered later.

    Args:
        peer: The local peer.
        command: The command.
        message_id: Identifies its chat message on all machines.
        bot_id: The fingerprint of the bot.

    Raises:
        UsageError: The command does not apply to the task.
        HumanNeededError: Only the task's submitter may apply it.
    """
    task = peer.home[TaskStore].get(command.prefix)
    submitter = peer.short_name(task.submitter or peer.address)
    if message_id in task.chat_messages.split():
        return ""
    if find_task(peer, command) is None:
        raise HumanNeededError(f"only {submitter} can {command.action} task {task.id[:8]}")
    if command.action == "tail":
        _queue_tail(peer, task, message_id, bot_id)
        return ""
    try:
        if command.action == "cancel" and task.state == "done":
            raise UsageError(f"task {task.id[:8]} is done; merge or cancel it on {submitter}")
        if command.action == "reject" and task.is_foreign:
            raise UsageError(f"task {task.id[:8]} has no result to reject; use /tell ID TEXT")
        if task.is_foreign:
            return apply_as_notifier(peer, command, message_id)
        operation = find_operation(f"task {command.action}")
        assert operation is not None
        return run_operation(peer, operation, "/" + " ".join(command), message_id)
    except UsageError:
        if task.is_coordinated_here:  # A refused answer must not apply to a later question.
            with peer.home.transaction():
                _record_message(peer, task, message_id)
        raise
    finally:
        assign.sync_tasks(peer, [task])


def apply_as_notifier(peer: LocalPeer, command: TaskCommand, message_id: str) -> str:
    """Apply a command to another machine's task. Returns and raises like `run_command`."""
    action = command.action
    with peer.home.transaction():
        task = peer.home[TaskStore].get(command.prefix)
        submitter = peer.short_name(task.submitter)
        if action not in _EFFECTS or not is_acting_notifier(peer, task):
            raise HumanNeededError(f"only {submitter} can {action} task {task.id[:8]}")
        if action == "answer" and is_permission_question(task.question or ""):
            raise HumanNeededError(
                f"task {task.id[:8]} asks for a permission, which {peer.name} may not grant",
                f"it waits until {submitter} is on",
            )
        if not record_chat_message(peer, task, message_id):
            return ""
        text = command.text if action == "cancel" else validate_text(command.text)
        apply_command(peer, task, action, text, {}, task.submitter)
    return f"task {task.id[:8]} {_EFFECTS[action]}"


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
