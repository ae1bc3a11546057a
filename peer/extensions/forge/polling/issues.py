"""Turn an issue into a task, for a label or for `peer do --issue`.

The text is cleaned and stored once, as the task's text, so a later edit changes nothing. The task
and the issue's row are written in one transaction.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from peer.extensions.forge.clients.records import Comment, Issue
from peer.extensions.forge.clients.text import clean_incoming, clean_log
from peer.extensions.forge.polling.context import PollContext
from peer.extensions.forge.polling.conversation import is_peer_comment
from peer.extensions.forge.storage.forge import ForgeIssue, ForgeIssueStore
from peer.extensions.tasks.lifecycle.transitions import is_allowed
from peer.extensions.tasks.storage.options import TaskOrigin
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.submission.prepare import PreparedTasks, prepare_tasks
from peer.extensions.tasks.submission.request import NewTask
from peer.extensions.tasks.wire.task_messages import ForgeOrigin
from peer.extensions.tasks.wire.tasks import AGENT
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol import canonical, limits
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace

_MAX_TEXT_BYTES = limits.relayed_bytes_max // 4  # The task must fit into a message to a worker.
_OMISSION = "\n\n[The rest is omitted, because the issue is too long.]"


def prepare_issue(
    context: PollContext, issue: Issue, request: NewTask, label_event: str = ""
) -> PreparedTasks:
    """Return an issue's task, ready for `submit_tasks`.

    Args:
        context: The repository.
        issue: The issue.
        request: The task's options. Its text is replaced.
        label_event: The ID of the event that added the label, or "" for the user's own request.
            That request yields the issue's current task, if it has one.

    Raises:
        UsageError: The issue is closed, or the options are invalid.
        ForgeError: A request failed.
    """
    peer, repository = context.peer, context.repository
    if not issue.is_open:
        raise UsageError(f"issue {issue.number} is closed", "reopen it first")
    previous = peer.home[ForgeIssueStore].find(repository.url, issue.number)
    current = None if label_event else find_current_task(peer, previous)
    request_id = label_event or canonical.encode_base32(peer.entropy.random_bytes(10))
    comments = [
        comment
        for comment in context.forge.list_comments(issue.number)
        if not is_peer_comment(comment)
        if context.is_trusted(comment.author, is_bot=comment.is_bot)
    ]
    origin = ForgeOrigin(
        repository=repository.url,
        issue=issue.number,
        is_private=context.settings.is_private,
        by_stranger=not context.is_trusted(issue.author),
        daily_budget=repository.daily_budget if label_event else 0,
    )
    task = replace(
        request,
        text=compose_text(issue, comments, by_stranger=origin.by_stranger),
        method=request.method or AGENT,  # The text must not choose the method.
        options=replace(request.options, repo=repository.path, pull_request=True),
    )
    prepared = prepare_tasks(
        peer,
        task,
        "internal" if label_event else "interactive",
        key=current.key if current else _format_key(repository.url, issue.number, request_id),
        origin=TaskOrigin(forge=origin),
    )
    row = ForgeIssue(
        repository.url, issue.number, issue.url, label_event, updated_at=issue.updated_ms
    )
    prepared.on_added = partial(_record_task, peer, row)
    if label_event:  # The branch that happens to be checked out in the clone does not matter.
        prepared.base_branch = context.settings.default_branch
    return prepared


def compose_text(issue: Issue, comments: Sequence[Comment], *, by_stranger: bool = False) -> str:
    """Return the cleaned title, body and comments of an issue, within the size of a task."""
    parts = [
        clean_log(issue.title).strip() or f"Issue {issue.number}",
        clean_incoming(issue.body, by_stranger=by_stranger),
    ]
    parts += [
        f"Comment by {comment.author}:\n{body}"
        for comment in comments
        if (body := clean_incoming(comment.body))
    ]
    text = whole = "\n\n".join(filter(None, parts))
    while len(canonical.encode([text])) > _MAX_TEXT_BYTES:
        text = text[: len(text) * 9 // 10]
    return text if text == whole else text + _OMISSION


def find_current_task(peer: LocalPeer, issue: ForgeIssue | None) -> Task | None:
    """Return an issue's task, unless it is merged, cancelled or done without a change."""
    if issue is None or not peer.home[TaskStore].exists(issue.task):
        return None
    task = peer.home[TaskStore].get(issue.task)
    is_open = task.state == "submitted" or is_allowed(task, "cancelled")
    return task if is_open and task.pending_action != "cancel" else None


def is_started_by_label(task: Task, issue: ForgeIssue) -> bool:
    """Return whether a watcher has submitted an issue's task, rather than the user."""
    return task.key == _format_key(issue.repository, issue.number, issue.label_event)


def _format_key(repository: str, number: int, request_id: str) -> str:
    return f"{repository}#{number}:{request_id}"


def _record_task(peer: LocalPeer, row: ForgeIssue, task: Task) -> None:
    if other := find_current_task(
        peer, peer.home[ForgeIssueStore].find(row.repository, row.number)
    ):
        raise SomaError(
            f"issue {row.number} has just got another task", f"see `peer task show {other.id[:8]}`"
        )
    peer.home[ForgeIssueStore].put(row._replace(task=task.id))
