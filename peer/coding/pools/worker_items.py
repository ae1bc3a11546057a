"""The items that members accept from a pool worker (POOL-7)."""

from __future__ import annotations

from peer.coding.tasks.wire.task_messages import TaskEvent
from soma_protocol.messages import Body

_ALLOWED_ACTIONS = frozenset(
    (
        *("start", "hold", "output", "usage", "sync"),
        *("result", "question", "error", "give-up", "refuse", "decline"),
    )
)


def is_report(body: Body | None) -> bool:
    """Return whether the body of a `task-event` only reports on an attempt at a task."""
    return isinstance(body, TaskEvent) and body.action in _ALLOWED_ACTIONS


def is_transfer(body: Body | None) -> bool:
    """Accept every `task-commits`, which only transfers the commits of tasks."""
    return True
