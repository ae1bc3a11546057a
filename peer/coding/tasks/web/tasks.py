"""The form that submits a task, and the values for the page of one task."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import cast

from peer.coding.tasks.dispatch.assignee import holds_attempt
from peer.coding.tasks.lifecycle.methods import uses_agent
from peer.coding.tasks.operations.do import submit_request
from peer.coding.tasks.policy.user_review import list_shown_commits
from peer.coding.tasks.progress.start import assess_start
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.input_files import read_repository_files
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.transfer.attempt_logs import read_log_tail
from peer.coding.tasks.transfer.live_output import describe_delay
from peer.coding.tasks.views.models import TaskSummary
from peer.coding.tasks.wire.tasks import TaskKind
from peer.home.storage.paths import expand_user_path
from peer.home.text import one_line
from peer.interfaces.api.peer import Peer
from peer.interfaces.views.models import Neighbour
from peer.interfaces.web.models import Form, FormResult, Page, require_form_text
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import is_owner_squad
from peer.trust.policy import list_own_machines
from soma_protocol.errors import NotFoundError, UsageError

MAX_LOG_BYTES = 40_000
_MAX_TITLE_CHARS = 80


def list_targets(peer: Peer, neighbours: Sequence[Neighbour]) -> list[tuple[str, str]]:
    """Return the value and label of the default, each squad and each given neighbour."""
    roster = get_authorization(peer.local).roster
    members = [member for member in (roster.members if roster else ()) if member.active]
    squads = {squad for member in members for squad in member.squads}
    squads = {squad for squad in squads if not is_owner_squad(peer.local, squad)}
    defaults = [("", "This machine")]
    if list_own_machines(peer.local):
        defaults = [("", "Your machines"), (f"peer:{peer.name}", "This machine")]
    names = {neighbour.name for neighbour in neighbours if not neighbour.left} - {peer.name}
    return [
        *defaults,
        *((f"squad:{squad}", f"Squad {squad}") for squad in sorted(squads)),
        *((f"peer:{name}", name) for name in sorted(names)),
    ]


def describe_task(peer: Peer, task: TaskSummary, result_id: str) -> Page:
    """Return the page of a task, given the result of an earlier `identify_result`."""
    is_under_way = task.is_own and task.state in ("waiting", "open", "running")
    values = {
        "task": task,
        "has_agent": uses_agent(peer.local, task.method),
        "result_id": result_id,
        "log": read_log_tail(task.details["folder"], MAX_LOG_BYTES),
        "output_delay": describe_delay(peer.local, peer.home[TaskStore].get(task.id)),
        "buttons": _list_buttons(peer, task),
        "start": assess_start(peer.local, [task.id]) if is_under_way else None,
        "name_task": partial(name_task, peer),
    }
    title = one_line(task.text.strip().partition("\n")[0] or task.method, _MAX_TITLE_CHARS)
    return Page("task.html", "Requests", title, values)


def _list_buttons(peer: Peer, task: TaskSummary) -> tuple[str, ...]:
    stored = peer.home[TaskStore].get(task.id)
    is_elsewhere = stored.is_foreign and stored.is_replica and not holds_attempt(peer.local, stored)
    return () if is_elsewhere else tuple(task.list_actions())


def submit_task(peer: Peer, form: Form) -> FormResult:
    """Handle the form that submits a task, like `peer do`, using the form id as idempotency key."""
    text = require_form_text(form)
    repo = form.get("repo", "")
    local = peer.local
    target_kind, _, target = form.get("target", "").partition(":")
    options = TaskOptions(
        kind=cast("TaskKind", form.get("kind", "change")),
        on=target if target_kind == "peer" else "",
        squad=target if target_kind == "squad" else "",
        engine=form.get("engine", "").strip(),
        repo=repo and expand_user_path(repo),
    )
    key = f"web:{form['form']}" if "form" in form else None
    paths = [line.strip() for line in form.get("attach", "").splitlines() if line.strip()]
    files = read_repository_files(local, options.repo, paths)
    request = NewTask(text, options=options)
    prepared = prepare_tasks(local, request, "interactive", key=key, input_files=files)
    warnings: list[str] = []
    [task], _ = submit_request(local, prepared, warnings.append)
    message = "The task was added."
    if warnings:
        notes = "; ".join("\n".join(warnings).splitlines())
        message += f" Note: {notes}."
    return FormResult(f"/tasks/{task.id}", message, "peer do TEXT")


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
