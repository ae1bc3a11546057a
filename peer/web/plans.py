"""The dashboard's page of a plan: a draft to accept, or a live graph of the submitted tasks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence

from peer.api.peer import Peer
from peer.core.text import Row, format_count
from peer.tasks.progress.start import assess_start
from peer.tasks.submission.drafts import edit_draft
from peer.web import filters
from peer.web.models import Form, FormResult, Page, PageRequest, require_form_text
from peer.web.task_list import build_task_row
from peer.web.tasks import build_task_page
from peer.web.timeline import build_timeline
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.tasks import PLAN

# Sizes in pixels. Two tasks fit side by side on a phone.
NODE_WIDTH = 164
NODE_HEIGHT = 54
_COLUMN_GAP = 16
_ROW_GAP = 44

Point = tuple[int, int]


def build_plan_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that shows a plan's tasks, each below the tasks that it depends on."""
    rows = peer.home.tasks.list_by_plan(request.path["id"])
    if not rows:
        return _build_draft_page(peer, request)
    task_rows = [build_task_row(peer, row) for row in rows]
    tasks = [row.task for row in task_rows]
    task_ids = {task.id for task in tasks}
    dependencies = {
        row.id: [
            other.id for other in peer.home.tasks.list_dependencies(row) if other.id in task_ids
        ]
        for row in rows
    }
    counts = Counter(filters.describe_state(task) for task in tasks)
    values = _lay_out_graph(dependencies) | {
        "tasks": tasks,
        "rows": task_rows,
        "timeline": build_timeline(peer.local, rows),
        "summary": ", ".join(f"{count} {state}" for state, count in counts.items()),
        "has_unmerged": any(filters.classify_task(task) == "unmerged" for task in tasks),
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
        task = peer.task(request.path["id"])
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
    if draft["tasks"]:
        values |= _lay_out_graph({row["name"]: row["after"] for row in draft["tasks"]})
    return Page("draft.html", "Tasks", filters.format_title(task.text), values)


def save_draft(peer: Peer, form: Form, id: str) -> FormResult:
    """Handle the form that replaces the text of task `id`'s draft, like `peer task edit`."""
    edit_draft(peer.local, id, require_form_text(form), form.get("hash", ""))
    return FormResult(f"/plans/{id}", "Your text was saved.", f"peer task edit {id[:8]}")


def accept_draft(peer: Peer, form: Form, id: str) -> FormResult:
    """Handle the form that accepts the draft with the form's `hash`, like `peer task accept`."""
    draft = peer.task(id).details.get("draft")
    if draft and "text" in form and require_form_text(form) != draft["text"].strip():
        result = save_draft(peer, form, id)
        return result._replace(message="Your edit was saved. Read it below, then accept the plan.")
    warnings: list[str] = []
    tasks, is_new = peer.accept_plan(id, form.get("hash", ""), warnings.append)
    message = "The plan was accepted." if is_new else "The plan had already been accepted."
    warnings.append(assess_start(peer.local, [task.id for task in tasks]).summary)
    message += f" Note: {'; '.join(warnings)}."
    return FormResult(f"/plans/{tasks[0].plan}", message, f"peer task accept {id[:8]}")


def _lay_out_graph(dependencies: Mapping[str, Sequence[str]]) -> Row:
    """Return the graph's size, `corners` and `edges`. Each task must follow its dependencies."""
    depths: dict[str, int] = {}
    layers: dict[int, list[str]] = {}
    for task_id, others in dependencies.items():
        depths[task_id] = max((depths[other] + 1 for other in others), default=0)
        layers.setdefault(depths[task_id], []).append(task_id)
    corners: dict[str, Point] = {}
    for depth, layer in sorted(layers.items()):
        # A task goes below its dependencies if there is room, which avoids most crossings.
        preferred_x = {
            task_id: min((corners[other][0] for other in dependencies[task_id]), default=0)
            for task_id in layer
        }
        x = _COLUMN_GAP
        for task_id in sorted(layer, key=preferred_x.__getitem__):
            x = max(x, preferred_x[task_id])
            corners[task_id] = (x, 2 + depth * (NODE_HEIGHT + _ROW_GAP))
            x += NODE_WIDTH + _COLUMN_GAP
    return {
        "width": max(x for x, _ in corners.values()) + NODE_WIDTH + 2,
        "height": max(y for _, y in corners.values()) + NODE_HEIGHT + 2,
        "node_size": (NODE_WIDTH, NODE_HEIGHT),
        "corners": corners,
        "edges": [
            _trace_edge(corners[other], corners[task_id])
            for task_id, others in dependencies.items()
            for other in others
        ],
    }


def _trace_edge(source: Point, target: Point) -> str:
    """Return the SVG path of an arrow between two nodes, given their top left corners."""
    x = source[0] + NODE_WIDTH // 2
    y = source[1] + NODE_HEIGHT
    end_x = target[0] + NODE_WIDTH // 2
    path = f"M{x} {y}"
    if target[1] - y > _ROW_GAP:  # Pass the layers in between through the gap between two columns.
        gap_x = target[0] - _COLUMN_GAP // 2
        path += f"{_trace_curve(x, y, gap_x, _ROW_GAP)}V{target[1] - _ROW_GAP}"
        x = gap_x
        y = target[1] - _ROW_GAP
    return f"{path}{_trace_curve(x, y, end_x, _ROW_GAP - 8)}v7m-4 -6l4 6l4 -6"


def _trace_curve(x: int, y: int, end_x: int, height: int) -> str:
    middle_y = y + height // 2
    return f"C{x} {middle_y} {end_x} {middle_y} {end_x} {y + height}"
