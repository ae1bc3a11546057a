"""Handle the bot's commands for a machine: start a task, list the tasks and write to a session.

Machines that sleep cannot agree on which of them applies a message, so its text decides. A command
that names one of the user's machines belongs to that machine, and any other to the bot's consumer.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from peer.core.local_peer import LocalPeer
from peer.core.secret_formats import mask_secrets
from peer.core.text import one_line
from peer.governance.squads import list_own_machines
from peer.mail.send import build_message_body, send_items
from peer.storage.tasks.options import TaskOptions, TaskOrigin
from peer.storage.tasks.rows import Task
from peer.tasks.lifecycle.evidence import qualify_state
from peer.tasks.lifecycle.states import OPEN_STATES
from peer.tasks.submission import submit
from peer.tasks.submission.chat_commands import is_acting_notifier
from peer.tasks.submission.prepare import PreparedTasks, prepare_tasks
from peer.tasks.submission.request import NewTask
from soma_protocol import DAY_MS
from soma_protocol.errors import NotFoundError
from soma_protocol.records import replace
from soma_protocol.tasks import AGENT

LABEL = "telegram"
_MAX_LISTED_TASKS = 20


def find_named_machine(peer: LocalPeer, text: str) -> str:
    """Return the name of the user's machine to which a chat message is addressed, or ""."""
    match text.split(maxsplit=2):
        case ["/do" | "/send", target, _] if "/" in target:
            name = target.partition("/")[0]
        case ["/tasks", target]:
            name = target
        case _:
            return ""
    return name if name in (peer.name, *list_own_machines(peer)) else ""


def start_plain_task(peer: LocalPeer, text: str, key: str) -> str:
    """Add a local task without a repository once for each key, and return the reply."""
    request = NewTask(text, options=TaskOptions(labels=(LABEL,), private=True))
    return _submit_task(peer, prepare_tasks(peer, request, "chat", key=key))


def start_repository_task(peer: LocalPeer, name: str, text: str, key: str) -> str:
    """Add a sandboxed agent task in a registered repository, and return the reply.

    Args:
        peer: The local peer, which becomes the submitter.
        name: A key of the settings section `repositories`, optionally after `MACHINE/`.
        text: The task description.
        key: The idempotency key.

    Raises:
        SomaError: The name is not registered, or the task is refused.
    """
    repositories = peer.settings.repositories
    path = repositories.get(name.removeprefix(f"{peer.name}/").lower())
    if path is None:
        known = f"choose from {', '.join(sorted(repositories))}, or " if repositories else ""
        raise NotFoundError(
            f"{peer.name} has no repository named {one_line(name, 40)}; {known}register it there "
            "with `peer config set repositories.NAME PATH`"
        )
    request = NewTask(text, AGENT, TaskOptions(labels=(LABEL,), repo=os.path.expanduser(path)))
    prepared = prepare_tasks(peer, request, "chat", key=key, origin=TaskOrigin(from_chat=True))
    # This follows the choice of the destination, because a private task would stay here.
    task = prepared.tasks[""]
    prepared.tasks[""] = replace(task, options=replace(task.options, private=True))
    return _submit_task(peer, prepared)


def _submit_task(peer: LocalPeer, prepared: PreparedTasks) -> str:
    [task], _, warnings = submit.submit_tasks(peer, prepared)
    state = "is queued" + (f" for {runner}" if (runner := prepared.runners.get("")) else "")
    if task.awaiting_approval:
        state = "is waiting for a steward's approval"
    return "\n".join([f"task {task.id[:8]} {state}", *warnings])


def list_chat_tasks(peer: LocalPeer) -> list[Task]:
    """Return the user's unfinished tasks, and then those that ended in the last 24 hours."""
    store = peer.home.tasks
    since_ms = peer.clock.wall_ms() - DAY_MS
    ended = [task for task in store.list_recent(since_ms) if task.state == "done"]
    ended += [task for task in store.list_by_state(("failed",)) if task.since_ms >= since_ms]
    ended.sort(key=lambda task: task.since_ms, reverse=True)
    return [
        task
        for task in (*store.list_by_state(OPEN_STATES), *ended)
        if (task.is_own or is_acting_notifier(peer, task)) and not task.origin.review_of
    ]


def format_task_list(peer: LocalPeer) -> str:
    """Return the reply to `/tasks`."""
    tasks = list_chat_tasks(peer)
    if not tasks:
        return f"{peer.name} has no open or recent tasks"
    lines = [
        f"{task.id[:8]} {qualify_state(task)}: {one_line(mask_secrets(task.text), 60)}"
        for task in tasks[:_MAX_LISTED_TASKS]
    ]
    if omitted := len(tasks) - len(lines):
        lines.append(f"and {omitted} more")
    return "\n".join([f"Tasks known to {peer.name}:", *lines])


def send_to_session(peer: LocalPeer, session: str, text: str, mark_used: Callable[[], None]) -> str:
    """Send an ordinary message, which cannot answer a permission dialog, and return the reply.

    Args:
        peer: The local peer.
        session: `MACHINE/SESSION`, or the name of a local session.
        text: The message.
        mark_used: Called in the transaction that stores the message.

    Raises:
        SomaError: The session is unknown, or the message is refused.
    """
    address = session if "/" in session else f"{peer.name}/{session}"
    sent = send_items(peer, [address], [build_message_body("note", text)], in_transaction=mark_used)
    outcomes = {
        "delivered": f"sent to {address}",
        "queued": f"the message to {address} is queued",
        "held": "the message is waiting for a steward's approval",
    }
    return "\n".join([outcomes[sent.state], *sent.warnings])
