"""Count a result in its worker's favour once a check or the user has verified it (REP-10)."""

from __future__ import annotations

from peer.coding.tasks.lifecycle.evidence import derive_evidence
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.home.local_peer import LocalPeer


def credit_verified_result(peer: LocalPeer, task: Task) -> None:
    """Credit a task's worker, at most once, if the stored task is done and checked or merged.

    Must be called inside a transaction.
    """
    store = peer.home[TaskStore]
    task = store.get_by_row_id(task.row_id)
    is_merged = task.code.landed and task.is_merged
    if task.state == "done" and (is_merged or derive_evidence(task) == "checked"):
        store.record_verdict(task, "landed" if task.code.landed else "done", is_verified=True)
