"""Format a task's outcome for the notice that wakes its session."""

from __future__ import annotations

from click import unstyle

from peer.coding.tasks.formatting.tasks import format_task_outcome
from peer.coding.tasks.policy.provenance import may_show_task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.views.task_details import get_task_details
from peer.coding.tasks.views.tasks import summarize_task
from peer.home.local_peer import LocalPeer


def format_outcome(peer: LocalPeer, task_id: str, max_chars: int) -> list[str]:
    """Return the lines of an outcome, or none for a hidden task or for a handoff."""
    task = peer.home[TaskStore].get(task_id)
    if task.origin.is_handoff or peer.folder is None or not may_show_task(peer, task):
        return []
    summary = summarize_task(peer, task, get_task_details(peer, task))
    return list(map(unstyle, format_task_outcome(summary, 0, max_chars)))
