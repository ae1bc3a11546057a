"""The commands of a chat that start, list and show tasks."""

from __future__ import annotations

from peer.channels.notification import ChatCommand, quote_text
from peer.coding.tasks.chat import LABEL
from peer.coding.tasks.lifecycle.evidence import qualify_state
from peer.coding.tasks.lifecycle.states import OPEN_STATES
from peer.coding.tasks.operations.do import submit_request
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.task_secrets import open_detector
from peer.coding.tasks.views.tasks import describe_agent
from peer.home.local_peer import LocalPeer
from peer.home.text import format_count, one_line
from soma_protocol import DAY_MS

_MAX_LISTED_TASKS = 20


def _start_plain_task(peer: LocalPeer, text: str, message_id: str) -> str:
    """Add a local task without a repository once for each message, and return the reply."""
    request = NewTask(text, options=TaskOptions(labels=(LABEL,), private=True))
    warnings: list[str] = []
    prepared = prepare_tasks(peer, request, "chat", key=f"{LABEL}:{message_id}")
    [task], _ = submit_request(peer, prepared, warnings.append)
    state = "is waiting for a steward's approval" if task.awaiting_approval else "is queued"
    return "\n".join([f"task {task.id[:8]} {state}", *warnings])


def _list_chat_tasks(peer: LocalPeer) -> list[Task]:
    """Return the user's unfinished tasks, and then those that ended in the last 24 hours."""
    store = peer.home[TaskStore]
    since_ms = peer.clock.wall_ms() - DAY_MS
    ended = [task for task in store.list_recent(since_ms) if task.state == "done"]
    ended += [task for task in store.list_by_state(("failed",)) if task.since_ms >= since_ms]
    ended.sort(key=lambda task: task.since_ms, reverse=True)
    return [
        task
        for task in (*store.list_by_state(OPEN_STATES), *ended)
        if task.is_own and not task.origin.review_of
    ]


def describe_open_tasks(peer: LocalPeer) -> str:
    """Return a sentence on the user's unfinished tasks, or "" if there are none."""
    count = sum(task.state in OPEN_STATES for task in _list_chat_tasks(peer))
    subject = format_count(count, "task is", "tasks are")
    return f"{subject} still open; see /tasks, and end one with /cancel ID." if count else ""


def _format_task_list(peer: LocalPeer) -> str:
    """Return the reply to `/tasks`."""
    tasks = _list_chat_tasks(peer)
    if not tasks:
        return f"{peer.name} has no open or recent tasks"
    mask = open_detector(peer, *tasks[:_MAX_LISTED_TASKS]).mask
    lines = [
        f"{task.id[:8]} {qualify_state(task)}: {one_line(mask(task.text), 60)}"
        for task in tasks[:_MAX_LISTED_TASKS]
    ]
    if omitted := len(tasks) - len(lines):
        lines.append(f"and {omitted} more")
    return "\n".join([f"Tasks known to {peer.name}:", *lines])


def format_task(peer: LocalPeer, task: Task) -> str:
    """Return a task's state and title, with its quoted question, result or reason."""
    outcome = task.question if task.state == "needs_input" else task.result or task.reason
    state = qualify_state(task) + (f" ({agent})" if (agent := describe_agent(peer, task)) else "")
    mask = open_detector(peer, task).mask
    title = one_line(mask(task.text), 80)
    return f"{task.id[:8]} {state}: {title}{quote_text(mask(outcome or ''))}"


COMMANDS = {
    "/do": ChatCommand(("TEXT",), "Run a text as a task.", _start_plain_task),
    "/tasks": ChatCommand(
        (), "List open and recent tasks.", lambda peer, *_: _format_task_list(peer)
    ),
    "/show": ChatCommand(
        ("ID",), "Show a task.", lambda peer, id, _: format_task(peer, peer.home[TaskStore].get(id))
    ),
}
