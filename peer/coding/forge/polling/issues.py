"""Turn an issue into a task, for a label or for `peer do --issue`.

The text is cleaned and stored once, as the task's text, so a later edit changes nothing. The task
and the issue's row are written in one transaction. Images become input files. Anything else that is
left out is listed in the task's text for the agent, and in the row for the status comment.
"""

from __future__ import annotations

import json
from functools import partial
from itertools import filterfalse

from peer.coding.forge.clients.errors import ForgeError
from peer.coding.forge.clients.records import Comment, Issue
from peer.coding.forge.clients.text import (
    clean_incoming,
    clean_log,
    list_hidden_text,
)
from peer.coding.forge.clients.uploads import list_files
from peer.coding.forge.polling import feedback_rules as rules
from peer.coding.forge.polling.context import PollContext
from peer.coding.forge.polling.conversation import is_peer_comment, parse_feedback
from peer.coding.forge.storage.forge import ForgeIssue, ForgeIssueStore
from peer.coding.tasks.lifecycle.transitions import is_allowed
from peer.coding.tasks.storage.options import TaskOrigin
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.prepare import PreparedTasks, prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.wire.task_messages import ForgeOrigin
from peer.coding.tasks.wire.tasks import AGENT
from peer.engines.omissions import Omission
from peer.home.local_peer import LocalPeer
from soma_protocol import canonical, limits, wire
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace

_MAX_TEXT_BYTES = limits.relayed_bytes_max // 4  # The task must fit into a message to a worker.
_MAX_DOWNLOADS = 10
_UNTRUSTED_ISSUE = replace(
    rules.UNTRUSTED_COMMENTS, subject="the untrusted author's title and text"
)


class UntrustedIssueError(UsageError):
    """No trusted account has written anything in an issue, so an agent would get no text."""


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
        UsageError: The issue is closed or has no trusted text, or the options are invalid.
        ForgeError: A request failed.
    """
    peer, repository = context.peer, context.repository
    if not issue.is_open:
        raise UsageError(f"issue {issue.number} is closed", "reopen it first")
    previous = peer.home[ForgeIssueStore].find(repository.url, issue.number)
    current = None if label_event else find_current_task(peer, previous)
    request_id = label_event or canonical.encode_base32(peer.entropy.random_bytes(10))
    origin = ForgeOrigin(
        repository=repository.url,
        issue=issue.number,
        is_private=context.settings.is_private,
        daily_budget=repository.daily_budget if label_event else 0,
    )
    if previous and current:
        text, images, omissions = (
            current.text,
            dict[str, bytes](),
            parse_feedback(previous.feedback).omissions,
        )
    else:
        text, images, omissions = _import_issue(context, issue, request)
    task = replace(
        request,
        text=text,
        method=request.method or AGENT,  # The text must not choose the method.
        options=replace(request.options, repo=repository.path, pull_request=True),
    )
    prepared = prepare_tasks(
        peer,
        task,
        "internal" if label_event else "interactive",
        key=current.key if current else f"{repository.url}#{issue.number}:{request_id}",
        origin=TaskOrigin(forge=origin),
        input_files=images,
    )
    prepared.omissions += omissions
    row = ForgeIssue(
        repository.url, issue.number, issue.url, label_event, updated_at=issue.updated_ms
    )
    prepared.on_added = partial(_record_task, peer, row, omissions)
    if label_event:  # The branch that happens to be checked out in the clone does not matter.
        prepared.base_branch = context.settings.default_branch
    return prepared


def _import_issue(
    context: PollContext, issue: Issue, request: NewTask
) -> tuple[str, dict[str, bytes], tuple[Omission, ...]]:
    """Return the text of an issue's task, its images by file name, and the omissions."""
    parts = []
    files: dict[str, Issue | Comment] = {}
    omissions = [_UNTRUSTED_ISSUE]
    if context.is_trusted(issue.author):
        title, body = clean_log(issue.title).strip(), clean_incoming(issue.body)
        omissions = list_hidden_text(f"{issue.title} {issue.body}", f"{title} {body}", "the issue")
        parts = [title or f"Issue {issue.number}", body]
        files |= dict.fromkeys(list_files(context.forge.location, issue), issue)
    for comment in filterfalse(is_peer_comment, context.forge.list_comments(issue.number)):
        if not context.is_trusted(comment.author, is_bot=comment.is_bot):
            omissions.append(rules.UNTRUSTED_COMMENTS)
            continue
        if body := clean_incoming(comment.body):
            parts.append(f"Comment by {comment.author}:\n{body}" if parts else body)
        omissions += list_hidden_text(comment.body, body, "the comments")
        files |= dict.fromkeys(list_files(context.forge.location, comment), comment)
    if not parts:
        raise UntrustedIssueError(
            f"no trusted account has written in issue {issue.number}",
            "describe or quote the work in a comment",
        )
    text = "\n\n".join(filter(None, parts))
    while len(canonical.encode([text])) > _MAX_TEXT_BYTES:
        text = text[: len(text) * 9 // 10]
        omissions.append(
            Omission("truncation", "the end of the issue and its comments", "too long")
        )
    images = {}
    for number, (url, post) in enumerate(files.items(), 1):
        if number > min(_MAX_DOWNLOADS, limits.attachments_max - len(request.files)):
            omissions.append(Omission("file", f"files {number} to {len(files)}", "too many files"))
            break
        # The file's own address could hold instructions, and the status repeats the subject.
        subject = f"image or attachment {number}, from {post.url}"
        try:
            extension, content = context.forge.download_image(url)
        except ForgeError as error:
            omissions.append(Omission("file", subject, str(error)))
            continue
        name = f"issue-{issue.number}-image-{number}.{extension}"
        images[name] = content
        text += f"\n\nThe input file {name} is {subject}"
    distinct = tuple(dict.fromkeys(omissions))
    return rules.append_omissions(text, distinct), images, distinct


def find_current_task(peer: LocalPeer, issue: ForgeIssue | None) -> Task | None:
    """Return an issue's task, unless it is merged, cancelled or done without a change."""
    if issue is None or not peer.home[TaskStore].exists(issue.task):
        return None
    task = peer.home[TaskStore].get(issue.task)
    is_open = task.state == "submitted" or is_allowed(task, "cancelled")
    return task if is_open and task.pending_action != "cancel" else None


def _record_task(
    peer: LocalPeer, row: ForgeIssue, omissions: tuple[Omission, ...], task: Task
) -> None:
    store = peer.home[ForgeIssueStore]
    previous = store.find(row.repository, row.number)
    if other := find_current_task(peer, previous):
        raise SomaError(
            f"issue {row.number} has just got another task", f"see `peer task show {other.id[:8]}`"
        )
    state = replace(parse_feedback((previous or row).feedback), omissions=omissions)
    store.put(row._replace(task=task.id))
    store.update(row, feedback=json.dumps(wire.dump_changed(state)))
