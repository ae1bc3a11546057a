"""Build the notifications that currently apply, as plain text."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from peer.core.local_peer import LocalPeer
from peer.core.text import one_line, truncate
from peer.storage.tasks.rows import Task
from peer.views.action_items import list_action_items
from peer.views.report import build_report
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
    """

    key: str
    text: str
    asking_task: str = ""


def list_action_notifications(peer: LocalPeer) -> Iterator[Notification]:
    """Yield a notification for each open item that only the user can resolve."""
    # In a summarized list, items would disappear and return, and so be notified twice.
    for item in list_action_items(peer, summarize=False):
        # Another peer in the same home sends the notifications about its own tasks.
        if item.severity != "critical" or (item.task_id and item.sender != peer.name):
            continue
        key = f"{item.kind}:{item.subject}"
        if item.kind == "task_question":
            task = peer.home.tasks.get(item.task_id)
            yield _build_question_notification(f"{key}:{task.attempt}", task)
        else:
            text = one_line(item.text, _MAX_LINE_CHARS)
            remedy = one_line(item.remedy, _MAX_LINE_CHARS)
            # A task that is retried can fail again with the same words.
            suffix = f" {item.since}" if item.task_id else ""
            yield Notification(f"{key} {text}{suffix}", f"! {text}\n→ {remedy}")


def _build_question_notification(key: str, task: Task) -> Notification:
    """Show a task's question in more detail than its action item does, with the line breaks."""
    short_id = task.id[:8]
    question = quote_text(task.question or "")
    if len(question) > _MAX_QUESTION_CHARS:  # A yes may permit a command whose end is cut off.
        advice = f"This is only the start; read all of it with `peer task show {short_id}`."
        question = f"\n{advice}{truncate(question, _MAX_QUESTION_CHARS)}"
    text = (
        f"Task {short_id} asks: ({one_line(task.text, 60)}){question}\n"
        f"→ answer with `peer task answer {short_id} TEXT`"
    )
    return Notification(key, text, short_id)


def format_outgoing_report(peer: LocalPeer, hours: float, *, with_changes: bool = False) -> str:
    """Return the result of `build_report` as a text that may leave this machine."""
    return "\n".join(build_report(peer, hours, with_changes=with_changes).lines())


def list_report_notifications(peer: LocalPeer) -> list[Notification]:
    """Return the latest scheduled report, if there is one. It supersedes the earlier ones."""
    return [
        Notification(task.id, task.result or "")
        for task in peer.home.tasks.list_recent(peer.clock.wall_ms() - RESULT_AGE_LIMIT_MS)
        if task.method == "report" and task.state == "done" and task.is_own
    ][:1]


def quote_text(text: str) -> str:
    """Put each line of untrusted text on a new line after `|`, and truncate very long text."""
    rows = [
        line[offset : offset + _MAX_QUOTE_ROW_CHARS]
        for line in text.splitlines()
        for offset in range(0, len(line) or 1, _MAX_QUOTE_ROW_CHARS)
    ]
    return truncate("".join(f"\n| {row}" for row in rows), _MAX_QUOTE_CHARS)
