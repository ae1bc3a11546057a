"""Start a task for each newly labelled issue, and cancel it when the issue or its label goes.

Each addition of the label is judged once. While nothing changes, a poll lists the labelled issues
and reads those that the user has submitted without a label.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Literal

from peer.coding.forge.clients.errors import NotFoundError, RefusedError
from peer.coding.forge.clients.records import Issue, LabelEvent
from peer.coding.forge.polling.context import PollContext
from peer.coding.forge.polling.conversation import Conversation
from peer.coding.forge.polling.issues import (
    UntrustedIssueError,
    find_current_task,
    prepare_issue,
)
from peer.coding.forge.storage.forge import (
    ForgeIssue,
    ForgeIssueStore,
)
from peer.coding.forge.storage.pull_requests import PullRequestStore
from peer.coding.tasks.dispatch.assign import sync_tasks
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.commands import stage_command
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.submission.submit import submit_tasks
from soma_protocol.errors import SomaError

Verdict = Literal["start", "keep", "untrusted", "used"]

_REFUSALS = {
    "untrusted": "no trusted account added the label",
    "used": "the label is left over from an earlier task",
}
_RETRY = "then remove the label and add it again"
_CLOSED = "the issue was closed"


def judge_label(
    event: LabelEvent | None,
    row: ForgeIssue | None,
    is_trusted: Callable[[str], bool],
) -> Verdict:
    """Decide about a labelled issue, given the label's latest event and the previous request.

    Returns:
        `start` for a new task, `keep` if the previous decision stands, or the reason to refuse.
    """
    if row is not None:
        is_known = event is None or event.id == row.label_event
        if event is not None and row.task and not row.label_event:
            is_known = event.created_ms <= row.updated_at  # The user has submitted it since.
        if is_known:
            return "used" if row.state == "ended" else "keep"
    if event is None or not is_trusted(event.actor):
        return "untrusted"
    return "start"


def sync_issues(context: PollContext) -> None:
    """Bring the tasks of a repository's issues up to date, and fill `context.issues`."""
    home, repository = context.peer.home, context.repository
    for issue in context.forge.list_issues(repository.label) if repository.label else ():
        context.issues[issue.number] = issue
        with context.isolate(f"issue {issue.number}"):
            _examine_labelled(context, issue)
    for row in home[ForgeIssueStore].list_current(repository.url):
        if row.number in context.issues:
            continue
        if find_current_task(context.peer, row) is None:
            _end_request(context, row, "")
        else:
            with context.isolate(f"issue {row.number}"):
                _examine_unlisted(context, row)


def _examine_labelled(context: PollContext, issue: Issue) -> None:
    peer, repository = context.peer, context.repository
    row = peer.home[ForgeIssueStore].find(repository.url, issue.number)
    is_judged = row is not None and row.state != "ended" and (row.label_event or not row.task)
    if row is not None and is_judged and row.updated_at == issue.updated_ms:
        return
    event = context.forge.find_label_event(issue.number, repository.label)
    verdict = judge_label(event, row, context.is_trusted)
    task = find_current_task(peer, row)
    if row is not None:
        is_submitted = not row.label_event and task is not None and task.state != "failed"
        if verdict == "keep" or is_submitted:
            with peer.home.transaction():
                peer.home[ForgeIssueStore].update(row, updated_at=issue.updated_ms)
                if event is not None:  # From now on, the label's removal cancels the task.
                    peer.home[ForgeIssueStore].update(row, label_event=event.id)
                if task is not None:
                    peer.home[ForgeIssueStore].update(row, state="active", reason="")
            return
        if task is not None:
            _end_request(context, row, "the label was removed and added again")
    if verdict == "start" and event is not None:
        _start_task(context, issue, event)
    else:
        _refuse(context, issue, event, f"{_REFUSALS[verdict]}; read the issue")


def _start_task(context: PollContext, issue: Issue, event: LabelEvent) -> None:
    peer = context.peer
    request = NewTask("", options=context.repository.options)
    try:
        prepared = prepare_issue(context, issue, request, event.id)
    except UntrustedIssueError as error:
        # Only a trusted person's label gets a reply, so that strangers cannot cause comments.
        conversation = Conversation(context, issue.number, "{}", lambda state: None)
        with suppress(RefusedError):  # The issue is locked. The status still has the reason.
            conversation.post_once(f"label {event.id}", f"Not started: {error}, {_RETRY}.")
        _refuse(context, issue, event, str(error))
        return
    try:
        submit_tasks(peer, prepared)
    except SomaError:
        # A task that cannot be sent is deleted again, and must not use up the label.
        row = peer.home[ForgeIssueStore].find(context.repository.url, issue.number)
        if row and row.label_event == event.id and not peer.home[TaskStore].exists(row.task):
            with peer.home.transaction():
                peer.home[ForgeIssueStore].update(row, label_event="", task="", state="ended")
        raise


def _refuse(context: PollContext, issue: Issue, event: LabelEvent | None, reason: str) -> None:
    peer = context.peer
    row = ForgeIssue(
        context.repository.url,
        issue.number,
        issue.url,
        label_event=event.id if event else "",
        state="refused",
        reason=f"{reason}, {_RETRY}",
        # The timeline can lag behind the list, so the next poll looks for a missing event again.
        updated_at=issue.updated_ms if event else 0,
    )
    with peer.home.transaction():
        peer.home[ForgeIssueStore].put(row)


def _examine_unlisted(context: PollContext, row: ForgeIssue) -> None:
    """Read an issue that the list lacks. A list of several pages can miss one by accident."""
    home = context.peer.home
    try:
        issue = context.forge.get_issue(row.number)
    except NotFoundError:
        context.forge.get_repository()  # This raises if the token has merely lost its access.
        _end_request(context, row, "the issue was deleted")
        return
    has_label = context.repository.label.casefold() in map(str.casefold, issue.labels)
    if issue.is_open and (has_label or not row.label_event):
        context.issues[issue.number] = issue
        return
    pull_request = home[PullRequestStore].find_by_task(row.task)
    if pull_request is not None and pull_request.state == "open":
        if context.forge.get_pull_request(pull_request.number).state != "open":
            return  # The step for pull requests records the outcome.
        if not issue.is_open and row.reason != _CLOSED:
            # A merge can close the issue just before the pull request counts as merged.
            with home.transaction():
                home[ForgeIssueStore].update(row, reason=_CLOSED)
            return
    _end_request(context, row, "the label was removed" if issue.is_open else _CLOSED)


def _end_request(context: PollContext, row: ForgeIssue, reason: str) -> None:
    peer = context.peer
    with peer.home.transaction():
        current = peer.home[ForgeIssueStore].find(row.repository, row.number)
        if current is None or current._replace(feedback=row.feedback) != row:
            return  # The user has just submitted the issue again.
        if task := find_current_task(peer, row):
            stage_command(peer, task, "cancel", reason)
        peer.home[ForgeIssueStore].update(row, state="ended", reason=reason)
    if task:
        sync_tasks(peer, [task])
