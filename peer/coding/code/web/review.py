"""The dashboard's page of a task, with the review of its change, and its forms."""

from __future__ import annotations

from peer.coding.code.web import decisions, merging
from peer.coding.code.web.changes import build_changes
from peer.coding.tasks.operations.task import get_task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.views.models import TaskSummary
from peer.coding.tasks.web import tasks
from peer.home.text import Row
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import Form, FormResult, Page, PageRequest
from peer.interfaces.web.operation_forms import submit_form
from soma_protocol.errors import UsageError


def build_review_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of one task, together with its check, its findings and its diff."""
    result_id = tasks.identify_result(peer, request.path["id"])
    task = get_task(peer.local, request.path["id"], for_review=True)
    page = tasks.describe_task(peer, task, result_id, request)
    is_being_merged = merging.is_being_merged(peer, task.id)
    buttons = () if is_being_merged else page.values["buttons"]
    merge = _plan_merge(peer, task) if "merge" in buttons else None
    changes = build_changes(peer, {"task": task.id}, request)
    result = decisions.describe_result(peer, task, changes)
    if result["error"]:  # Code that the page cannot show cannot be approved on it.
        buttons = tuple(action for action in buttons if action not in ("accept", "merge"))
    elif "merge" in buttons:  # The page has inspected the result, unlike the stored state.
        others = (action for action in buttons if action != "accept")
        buttons = (*["accept"] * result["needs_acceptance"], *others)
    return page._replace(template="task_review.html").with_values(
        result=result,
        merge=merge,
        changes=changes,
        buttons=buttons,
        is_being_merged=is_being_merged,
    )


def _plan_merge(peer: Peer, task: TaskSummary) -> Row:
    """Return the form value that merges a task and the `predecessors` in it, or an `error`."""
    try:
        selected, selection = merging.select_mergeable_tasks(peer, [task.id])
    except UsageError as error:
        return {"error": str(error), "selection": "", "predecessors": []}
    return {
        "error": "",
        "selection": selection,
        "predecessors": [other for other in selected if other.id != task.id],
    }


def control_task(peer: Peer, form: Form, id: str, action: str) -> FormResult:
    """Handle the form that applies a `peer task` subcommand to a task.

    Args:
        peer: The local peer.
        form: The submitted fields, which are named after the operation's parameters.
        id: The task's id.
        action: The verb of the command.
    """
    if merging.is_being_merged(peer, peer.home[TaskStore].get(id).id):
        raise UsageError(f"task {id[:8]} is being merged; wait until that has ended")
    if action != "accept":
        return submit_form(peer, {**form, "id": id, "next": f"/tasks/{id}"}, f"task/{action}")
    command = decisions.accept_result(peer, peer.home[TaskStore].get(id).id, form)
    task = get_task(peer.local, id)
    message = "The result was accepted."
    if task.pending_action:
        message = f"The command was sent to {task.coordinator}, which coordinates the task."
    return FormResult(f"/tasks/{id}", message, command)
