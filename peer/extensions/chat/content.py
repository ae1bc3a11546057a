"""Build the notifications that currently apply, as plain text."""

from __future__ import annotations

from typing import NamedTuple

from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.views.action_kinds import get_task_id
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line, truncate
from peer.interfaces.views.models import ActionItem
from soma_protocol import DAY_MS

RESULT_AGE_LIMIT_MS = 7 * DAY_MS
_MAX_LINE_CHARS = 500
_MAX_QUOTE_ROW_CHARS = 1_000
_MAX_QUOTE_CHARS = 6_000
_MAX_QUESTION_CHARS = 1_500


class Notification(NamedTuple):
    """A text for the user.

    Attributes:
        key: Identifies the event. A channel receives each key once.
        text: The plain text, which may quote agents and other peers.
        asking_task: The short ID of the task whose question this is, if any.
        is_shared: Whether it also goes to the targets of the user's other machines.
        tasks: The tasks whose coordinators see the same event.
        alert_id: The short ID of the alert that it quotes, if any.
    """

    key: str
    text: str
    asking_task: str = ""
    is_shared: bool = False
    tasks: tuple[Task, ...] = ()
    alert_id: str = ""


def build_item_notification(peer: LocalPeer, item: ActionItem) -> Notification:
    """Return the notification for an action item."""
    key = f"{item.kind}:{item.subject}"
    if item.kind == "task_question":
        task = peer.home[TaskStore].get(get_task_id(item))
        return _build_question_notification(f"{key}:{task.attempt}", task)
    text = one_line(item.text, _MAX_LINE_CHARS)
    remedy = one_line(item.remedy, _MAX_LINE_CHARS)
    if item.kind == "paused_agent":  # Further agents that pause for the same reason are no news.
        return Notification(f"{item.kind}:{text.partition(': ')[2]}", f"! {text}\n→ {remedy}")
    # A task that is retried can fail again with the same words.
    suffix = f" {item.since}" if get_task_id(item) else ""
    alert_id = (item.id or "")[:8] if item.kind == "message" else ""
    return Notification(f"{key} {text}{suffix}", f"! {text}\n→ {remedy}", alert_id=alert_id)


def _build_question_notification(key: str, task: Task) -> Notification:
    """Show a task's question in more detail than its action item does, with the line breaks."""
    short_id = task.id[:8]
    question = quote_text(task.question or "")
    if len(question) > _MAX_QUESTION_CHARS:  # A yes may permit a command whose end is cut off.
        advice = f"This is only the start; read all of it with `peer task show {short_id}`."
        question = f"\n{advice}{truncate(question, _MAX_QUESTION_CHARS)}"
    text = (
        f"Task {short_id} ({one_line(task.text, 60).removesuffix('.')}) asks:{question}\n"
        f"→ answer with `peer task answer {short_id} TEXT`"
    )
    return Notification(key, text, short_id)


def quote_text(text: str) -> str:
    """Put each line of untrusted text on a new line after `|`, and truncate very long text."""
    rows = [
        line[offset : offset + _MAX_QUOTE_ROW_CHARS]
        for line in text.splitlines()
        for offset in range(0, len(line) or 1, _MAX_QUOTE_ROW_CHARS)
    ]
    return truncate("".join(f"\n| {row}" for row in rows), _MAX_QUOTE_CHARS)
