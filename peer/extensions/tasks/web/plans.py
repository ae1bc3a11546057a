"""The dashboard's page of a plan: a draft to accept, or a live graph of the submitted tasks."""

from __future__ import annotations

from collections import Counter

from peer.extensions.tasks.operations.task import accept_plan, get_task
from peer.extensions.tasks.progress.start import assess_start
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.web.task_list import build_task_row
from peer.extensions.tasks.web.tasks import build_task_page
from peer.extensions.tasks.wire.tasks import PLAN
from peer.interfaces.api.peer import Peer
from peer.interfaces.web import filters
from peer.interfaces.web.graphs import Edge, Node, draw_graph
from peer.interfaces.web.models import Form, FormResult, Page, PageRequest
from peer.kernel.base.text import format_count
from soma_protocol.errors import NotFoundError, UsageError


def build_plan_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that shows a plan's tasks, each below the tasks that it depends on."""
    rows = peer.home[TaskStore].list_by_plan(request.path["id"])
    if not rows:
        return _build_draft_page(peer, request)
    task_rows = [build_task_row(peer, row) for row in rows]
    tasks = [row.task for row in task_rows]
    nodes = [
        Node(
            task.id,
            task.name or task.text,
            task.state_text,
            f"/tasks/{task.id}",
            f"state-{'review' if task.needs_acceptance else task.phase}",
        )
        for task in tasks
    ]
    task_ids = {task.id for task in tasks}
    edges = [
        Edge(other.id, row.id)
        for row in rows
        for other in peer.home[TaskStore].list_dependencies(row)
        if other.id in task_ids
    ]
    counts = Counter(task.state_text for task in tasks)
    values = {
        "drawing": draw_graph(nodes, edges, in_columns=False),
        "rows": task_rows,
        "summary": ", ".join(f"{count} {state}" for state, count in counts.items()),
        "has_unmerged": any("merge" in task.list_actions() and task.is_unmerged for task in tasks),
        "cost": sum(task.cost for task in tasks),
    }
    done_count = sum(task.state == "done" for task in tasks)
    title = f"{done_count} of {format_count(len(tasks), 'task')} done."
    if count := sum(task.needs_acceptance for task in tasks):
        title += f" {count} to accept."
    return Page("plan.html", "Tasks", title, values)


def _build_draft_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of a drafted plan, or of its task if the draft is not open."""
    try:
        task = get_task(peer.local, request.path["id"])
    except (NotFoundError, UsageError):
        task = None
    if task is None or task.method != PLAN:
        raise NotFoundError("there is no such plan; its tasks may have been deleted")
    if not (draft := task.details.get("draft")):
        return build_task_page(peer, request)
    comments = [
        line[1:].strip()
        for line in draft["text"].partition("[[")[0].splitlines()
        if line.startswith("#")
    ]
    values = {"task": task, "draft": draft, "comments": "\n".join(comments)}
    if rows := draft["tasks"]:
        nodes = [
            Node(row["name"], row["name"], row["level"], f"#task-{row['name']}") for row in rows
        ]
        edges = [Edge(other, row["name"]) for row in rows for other in row["after"]]
        values["drawing"] = draw_graph(nodes, edges, in_columns=False)
    return Page("draft.html", "Tasks", filters.format_title(task.text), values)


def accept_draft(peer: Peer, form: Form, id: str) -> FormResult:
    """Handle the form that accepts the draft with the form's `hash`, like `peer task accept`."""
    warnings: list[str] = []
    tasks, is_new = accept_plan(peer.local, id, form.get("hash", ""), warnings.append)
    message = "The plan was accepted." if is_new else "The plan had already been accepted."
    warnings.append(assess_start(peer.local, [task.id for task in tasks]).summary)
    message += f" Note: {'; '.join(warnings)}."
    return FormResult(f"/plans/{tasks[0].plan}", message, f"peer task accept {id[:8]}")
