"""Build the notifications that currently apply, as plain text."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from peer.core.local_peer import LocalPeer
from peer.core.notice import Notice
from peer.core.text import one_line, truncate
from peer.mail.mailbox import Mailbox
from peer.storage.tasks.rows import Task
from peer.views.report import build_report, list_pending_actions
from soma_protocol import DAY_MS
from soma_protocol.records import replace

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
    for action in list_pending_actions(peer, summarize=False):
        if action.level != "human":
            continue
        match action.key.split(":"):
            # An escalation has a message ID, and its author chooses its key.
            case ["task", short_id, "question", _] if action.id is None:
                yield _build_question_notification(action.key, peer.home.tasks.get(short_id))
            case [subject, *_]:
                text = one_line(_hide_encrypted_question(peer, action).text, _MAX_LINE_CHARS)
                remedy = one_line(action.remedy, _MAX_LINE_CHARS)
                # A task that is retried can fail again with the same words.
                suffix = f" {action.since}" if subject == "task" else ""
                yield Notification(f"{action.key} {text}{suffix}", f"! {text}\n→ {remedy}")


def _build_question_notification(key: str, task: Task) -> Notification:
    """Show a task's question in more detail than its notice does, with the line breaks."""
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
    report = build_report(peer, hours, with_changes=with_changes)
    needs = tuple(_hide_encrypted_question(peer, notice) for notice in report.needs)
    return "\n".join(replace(report, needs=needs).lines())


def _hide_encrypted_question(peer: LocalPeer, notice: Notice) -> Notice:
    if not notice.key.startswith("question:") or notice.id is None:
        return notice
    [message] = Mailbox(peer.home, peer.identity).to_messages([peer.home.messages.get(notice.id)])
    if message.encrypted:
        return replace(notice, text=f"{notice.sender} sent an encrypted question")
    return notice


def list_report_notifications(peer: LocalPeer) -> list[Notification]:
    """Return the latest scheduled report, if there is one. It supersedes the earlier ones."""
    return [
        Notification(task.id, task.result or "")
        for task in peer.home.tasks.list_recent(peer.clock.wall_ms() - RESULT_AGE_LIMIT_MS)
        if task.method == "report" and task.state == "done" and not task.submitter
    ][:1]


def quote_text(text: str) -> str:
    """Put each line of untrusted text on a new line after `|`, and truncate very long text."""
    rows = [
        line[offset : offset + _MAX_QUOTE_ROW_CHARS]
        for line in text.splitlines()
        for offset in range(0, len(line) or 1, _MAX_QUOTE_ROW_CHARS)
    ]
    return truncate("".join(f"\n| {row}" for row in rows), _MAX_QUOTE_CHARS)
