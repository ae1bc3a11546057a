"""The values for the page of one task."""

from __future__ import annotations

from functools import partial

from peer.coding.tasks.dispatch.assignee import holds_attempt
from peer.coding.tasks.lifecycle.methods import uses_agent
from peer.coding.tasks.policy.user_review import list_shown_commits
from peer.coding.tasks.progress.start import assess_start
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.transfer.attempt_logs import measure_log, read_log_tail
from peer.coding.tasks.transfer.live_output import describe_delay
from peer.coding.tasks.views.models import TaskSummary
from peer.home.text import one_line
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import Form, Page, PageRequest
from peer.interfaces.web.paging import Paging, choose_paging
from soma_protocol.errors import NotFoundError, UsageError

_LOG_PART_BYTES = 10_000
_MAX_TITLE_CHARS = 80


def describe_task(peer: Peer, task: TaskSummary, result_id: str, request: PageRequest) -> Page:
    """Return the page of a task, given the result of an earlier `identify_result`."""
    is_under_way = task.is_own and task.state in ("waiting", "open", "running")
    log, log_paging = _read_log_part(task.details["folder"], request)
    values = {
        "task": task,
        "has_agent": uses_agent(peer.local, task.method),
        "result_id": result_id,
        "latest_attempt": peer.home[TaskStore].get(task.id).attempt,
        "log": log,
        "log_paging": log_paging,
        "query": request.query,
        "paginate": partial(choose_paging, request),
        "output_delay": describe_delay(peer.local, peer.home[TaskStore].get(task.id)),
        "buttons": _list_buttons(peer, task),
        "start": assess_start(peer.local, [task.id]) if is_under_way else None,
        "name_task": partial(name_task, peer),
    }
    title = one_line(task.text.strip().partition("\n")[0] or task.method, _MAX_TITLE_CHARS)
    return Page("task.html", "Requests", title, values)


def _read_log_part(folder: str, request: PageRequest) -> tuple[str, Paging]:
    """Return the part of a log that the query's `log` names, or else a full part at its end."""
    size = measure_log(folder)
    latest = request._replace(query={"log": str(size), **request.query})
    paging = choose_paging(latest, size, _LOG_PART_BYTES, "log")
    return read_log_tail(folder, _LOG_PART_BYTES, skip_bytes=size - paging.stop), paging


def _list_buttons(peer: Peer, task: TaskSummary) -> tuple[str, ...]:
    stored = peer.home[TaskStore].get(task.id)
    is_elsewhere = stored.is_foreign and stored.is_replica and not holds_attempt(peer.local, stored)
    return () if is_elsewhere else tuple(task.list_actions())


def identify_result(peer: Peer, task_id: str) -> str:
    """Return the form value that names a task's current result. Call it before reading the diff."""
    task = peer.home[TaskStore].get(task_id)
    return ":".join([str(task.attempt), *list_shown_commits(task)])


def require_shown_result(peer: Peer, task_id: str, form: Form) -> None:
    """Raise UsageError unless a form names a task's current result."""
    if form.get("result") != identify_result(peer, task_id):
        raise UsageError("the task has changed since the page was loaded; review it again")


def name_task(peer: Peer, task_id: str) -> str:
    """Return a task's name or the start of its text, or its short id if it has been deleted."""
    try:
        task = peer.home[TaskStore].get(task_id)
    except NotFoundError, UsageError:
        return task_id[:8]
    return task.name or one_line(task.text or task.method, _MAX_TITLE_CHARS)
