"""Carry out a user's commands on a task."""

from __future__ import annotations

from typing import Any

from peer.core.context import Context
from peer.storage.tasks import Task
from peer.tasks import integration, queue
from soma_protocol import wire
from soma_protocol.task_records import MergeQueueState


def submit_command(
    peer: Context, task: Task, action: str, text: str = "", data: dict[str, Any] | None = None
) -> Task:
    """Apply a user's command, or send it to the task's coordinator; return the task.

    Args:
        peer: The local peer.
        task: The task.
        action: `tell`, `answer`, `accept`, `return`, `retry`, `cancel`, `rebase` or `merged`.
        text: The note, answer or reason.
        data: For `rebase`, `queue` is the dumped `MergeQueueState` with the new root. For `retry`,
            `baseline` is False to skip the baseline. For `merged`, see `integration.mark_merged`.
    """
    if action in ("rebase", "merged"):
        with peer.home.transaction():
            if action == "merged":
                integration.mark_merged(peer, task, data or {})
            else:
                integration.rebase_queue(peer, wire.trusted(MergeQueueState, (data or {})["queue"]))
        return peer.home.tasks.get_by_row_id(task.row_id)
    if action == "retry":
        return queue.retry_task(peer, task.id, skip_baseline=(data or {}).get("baseline") is False)
    if action == "accept":
        return queue.accept_result(peer, task.id)
    return {
        "tell": queue.add_note,
        "answer": queue.answer_question,
        "return": queue.return_result,
        "cancel": queue.cancel_task,
    }[action](peer, task.id, text)
