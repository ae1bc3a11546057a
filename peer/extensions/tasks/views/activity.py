"""The finished tasks in the summary of recent activity."""

from __future__ import annotations

from collections.abc import Iterator

from peer.extensions.tasks.lifecycle.evidence import (
    derive_evidence,
    qualify_state,
    summarize_evidence,
)
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.views.tasks import is_hidden_task
from peer.interfaces.views.activity import MAX_SCANNED, GroupKey, group_by, make_entry
from peer.interfaces.views.models import RankedEntry
from peer.kernel.base.local_peer import LocalPeer


def summarize_finished_tasks(peer: LocalPeer, since_ms: int) -> Iterator[RankedEntry]:
    """Yield one entry for the completed tasks and one for each failure reason."""
    finished = [
        task
        for task in peer.home[TaskStore].list_by_state(("done", "failed"), limit=MAX_SCANNED)
        if task.since_ms >= since_ms and not is_hidden_task(peer, task)
    ]
    for (state, _), tasks in group_by(finished, _get_outcome_key):
        latest = tasks[0]
        if state == "done":
            counts = summarize_evidence(map(derive_evidence, tasks))
            text = (
                qualify_state(latest, "a task finished")
                if len(tasks) == 1
                else f"{len(tasks)} tasks finished{counts}, most recently"
            )
            quote = latest.text or latest.method
        else:
            text = (
                "a task failed"
                if len(tasks) == 1
                else f"{len(tasks)} tasks failed for the same reason"
            )
            quote = latest.reason
        yield (
            5 if state == "done" else 8,
            latest.since_ms,
            make_entry(latest.since_ms, text, quote, "task", latest.id),
        )


def _get_outcome_key(task: Task) -> GroupKey:
    return task.state, task.reason if task.state == "failed" else ""
