"""Handle the bot's commands for a machine: start a task, list the tasks and send messages."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from peer.bus.mail.replies import send_reply
from peer.bus.mail.send import Sent, build_message_body, send_items
from peer.bus.mail.wake_report import explain_sent
from peer.extensions.chat.content import quote_text
from peer.extensions.tasks.lifecycle.evidence import qualify_state
from peer.extensions.tasks.lifecycle.states import OPEN_STATES
from peer.extensions.tasks.operations.do import submit_request
from peer.extensions.tasks.storage.options import TaskOptions
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.submission.prepare import prepare_tasks
from peer.extensions.tasks.submission.request import NewTask
from peer.extensions.tasks.task_secrets import open_detector
from peer.extensions.tasks.views.tasks import describe_agent
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.service.tick.agents import tick_unattended_agents
from peer.trust.governance.authorization import get_authorization
from soma_protocol import DAY_MS
from soma_protocol.errors import NotFoundError, ShareError

LABEL = "telegram"
_MAX_LISTED_TASKS = 20


def start_plain_task(peer: LocalPeer, text: str, key: str) -> str:
    """Add a local task without a repository once for each key, and return the reply."""
    request = NewTask(text, options=TaskOptions(labels=(LABEL,), private=True))
    warnings: list[str] = []
    [task], _ = submit_request(peer, prepare_tasks(peer, request, "chat", key=key), warnings.append)
    state = "is waiting for a steward's approval" if task.awaiting_approval else "is queued"
    return "\n".join([f"task {task.id[:8]} {state}", *warnings])


def list_chat_tasks(peer: LocalPeer) -> list[Task]:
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


def format_task_list(peer: LocalPeer) -> str:
    """Return the reply to `/tasks`."""
    tasks = list_chat_tasks(peer)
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


def ask_agent(peer: LocalPeer, name: str, text: str, mark_used: Callable[[], None]) -> str:
    """Send a question to an agent, and return the reply. The answer arrives as unread mail.

    Args:
        peer: The local peer.
        name: The agent's name, in any case.
        text: The question.
        mark_used: Called in the transaction that stores the question.

    Raises:
        SomaError: The agent is unknown, or the question is refused.
    """
    agents = get_authorization(peer).list_agents()
    name = name.lower()
    if name not in agents:
        advice = f"choose from {', '.join(agents)}" if agents else "add one with `peer agent add`"
        raise NotFoundError(f"there is no agent named {one_line(name, 40)}; {advice}")
    body = build_message_body("question", text)
    return _prompt_agents(peer, send_items(peer, [name], [body], in_transaction=mark_used))


def reply_to_message(peer: LocalPeer, prefix: str, text: str, mark_used: Callable[[], None]) -> str:
    """Reply to the message with an ID prefix, like `ask_agent` if an agent has written it."""
    sent = send_reply(peer, prefix, text, in_transaction=mark_used)
    if any(map(get_authorization(peer).get_host, sent.to)):
        return _prompt_agents(peer, sent)
    return "the reply is waiting for a steward's approval" if sent.state == "held" else "sent"


def _prompt_agents(peer: LocalPeer, sent: Sent) -> str:
    """Start a local recipient's turn without waiting for the next tick, and describe the state."""
    with suppress(ShareError):  # The message is queued then.
        tick_unattended_agents(peer)
    obstacles = [entry.describe() for entry in explain_sent(peer, sent)]
    return "\n".join([_describe_sent(", ".join(sent.to), sent), *obstacles])


def _describe_sent(address: str, sent: Sent) -> str:
    outcomes = {
        "delivered": f"sent to {address}",
        "queued": f"the message to {address} is queued",
        "held": "the message is waiting for a steward's approval",
    }
    return "\n".join([outcomes[sent.state], *sent.warnings])


def format_task(peer: LocalPeer, task: Task) -> str:
    """Return a task's state and title, with its quoted question, result or reason."""
    outcome = task.question if task.state == "needs_input" else task.result or task.reason
    state = qualify_state(task) + (f" ({agent})" if (agent := describe_agent(peer, task)) else "")
    mask = open_detector(peer, task).mask
    title = one_line(mask(task.text), 80)
    return f"{task.id[:8]} {state}: {title}{quote_text(mask(outcome or ''))}"
