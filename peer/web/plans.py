"""The dashboard's page of a plan: its tasks as a dependency graph that follows their states."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence

from peer.api.peer import Peer
from peer.core.text import Row, format_count
from peer.views.models import TaskSummary
from peer.views.tasks import summarize_task
from peer.web import filters
from peer.web.models import Page, PageRequest
from soma_protocol.errors import NotFoundError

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
        raise NotFoundError("there is no such plan; its tasks may have been deleted")
    tasks = [summarize_task(peer.local, row) for row in rows]
    task_ids = {task.id for task in tasks}
    dependencies = {
        row.id: [
            other.id for other in peer.home.tasks.list_dependencies(row) if other.id in task_ids
        ]
        for row in rows
    }
    counts = Counter(filters.describe_state(task) for task in tasks)
    values = _lay_out_graph(tasks, dependencies) | {
        "summary": ", ".join(f"{count} {state}" for state, count in counts.items()),
        "has_unmerged": any(filters.classify_task(task) == "unmerged" for task in tasks),
        "cost": sum(task.cost for task in tasks),
    }
    done_count = sum(task.state == "done" for task in tasks)
    title = f"{done_count} of {format_count(len(tasks), 'task')} done."
    return Page("plan.html", "Tasks", title, values)


def _lay_out_graph(tasks: Sequence[TaskSummary], dependencies: Mapping[str, Sequence[str]]) -> Row:
    """Return the graph's size, `nodes` and `edges`. `tasks` are in the order of their creation."""
    depths: dict[str, int] = {}
    layers: dict[int, list[str]] = {}
    for task in tasks:  # A task is always created after its dependencies.
        depths[task.id] = max((depths[other] + 1 for other in dependencies[task.id]), default=0)
        layers.setdefault(depths[task.id], []).append(task.id)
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
        "nodes": [(task, *corners[task.id]) for task in tasks],
        "edges": [
            _trace_edge(corners[other], corners[task.id])
            for task in tasks
            for other in dependencies[task.id]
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
