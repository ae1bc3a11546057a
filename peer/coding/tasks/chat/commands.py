"""The commands of a chat that start and show tasks."""

from __future__ import annotations

from peer.channels.notification import ChatCommand, quote_text
from peer.coding.tasks.chat import LABEL
from peer.coding.tasks.lifecycle.evidence import qualify_state
from peer.coding.tasks.operations.do import submit_request
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.syncing import read_other_work
from peer.coding.tasks.task_secrets import open_detector
from peer.coding.tasks.views.tasks import describe_agent
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line


def _start_plain_task(peer: LocalPeer, text: str, message_id: str) -> str:
    """Add a local task without a repository once for each message, and return the reply."""
    request = NewTask(text, options=TaskOptions(labels=(LABEL,), private=True))
    warnings: list[str] = []
    prepared = prepare_tasks(peer, request, "chat", key=f"{LABEL}:{message_id}")
    [task], _ = submit_request(peer, prepared, warnings.append)
    state = "is waiting for a steward's approval" if task.awaiting_approval else "is queued"
    return "\n".join([f"task {task.id[:8]} {state}", *warnings])


def format_task(peer: LocalPeer, task: Task) -> str:
    """Return a task's state and title, with its quoted question, result or reason."""
    outcome = task.question if task.state == "needs_input" else task.result or task.reason
    state = qualify_state(task) + (f" ({agent})" if (agent := describe_agent(peer, task)) else "")
    mask = open_detector(peer, task).mask
    title = one_line(mask(task.text), 80)
    return f"{task.id[:8]} {state}: {title}{quote_text(mask(outcome or ''))}"


def _show_task(peer: LocalPeer, id: str, _message_id: str) -> str:
    if (result := read_other_work(peer, id, "show")) is None:
        return format_task(peer, peer.home[TaskStore].get(id))
    row = result.to_json()
    title = one_line(row.get("title") or row["text"], 80)
    outcome = row.get("question") or row.get("result") or row.get("reason") or ""
    heading = "\n".join([*result.list_problems(), f"{row['id'][:8]} {row['state']}: {title}"])
    return heading + quote_text(outcome)


COMMANDS = {
    "/do": ChatCommand(("TEXT",), "Run a text as a task.", _start_plain_task),
    "/show": ChatCommand(("ID",), "Show a task.", _show_task),
}
