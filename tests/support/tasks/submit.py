"""Add a task without going through an interface."""

from __future__ import annotations

from typing import Any

from peer.coding.tasks.storage.options import USER_ORIGIN, TaskOrigin
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.submission.submit import submit_tasks
from peer.home.local_peer import LocalPeer


def add_task(
    peer: LocalPeer,
    text: str,
    *,
    key: str | None = None,
    origin: TaskOrigin = USER_ORIGIN,
    parent: Task | None = None,
    **fields: Any,
) -> Task:
    """Prepare and submit one task on the internal channel; `fields` are those of `NewTask`."""
    request = NewTask(text, **fields)
    prepared = prepare_tasks(peer, request, "internal", key=key, origin=origin, parent=parent)
    return submit_tasks(peer, prepared).tasks[0]
