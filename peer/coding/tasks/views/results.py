"""List the user's results that await a merge or an acceptance.

Nothing here runs git, because ticks build action items too.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from peer.coding.tasks.lifecycle.merge_state import is_left_behind
from peer.coding.tasks.policy.acceptance import has_unaccepted_evidence, list_unaccepted_paths
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.home.local_peer import LocalPeer
from peer.home.validation import parse_label


def list_open_results(peer: LocalPeer, label: str = "") -> list[Task]:
    """Return the user's done tasks to merge or to accept, optionally only those with a label."""
    return [
        task
        for task in peer.home[TaskStore].list_checkable_results()
        if not label or parse_label(label) in task.options.labels
        if is_unmerged(task) or needs_acceptance(peer, task)
    ]


def is_unmerged(task: Task) -> bool:
    """Return whether a task is done and has commits that the user's branch lacks."""
    return task.state == "done" and bool(task.code.landed) and not task.is_merged


def get_handoff_state(task: Task) -> Literal["open", "taken_back"] | None:
    """Return the state of an own handoff, or None for a discarded one and for any other task."""
    if task.is_open_handoff:
        return "open"
    is_merged = task.origin.is_handoff and task.is_own and task.is_merged
    return "taken_back" if is_merged or task.origin.taken_back else None


def needs_acceptance(peer: LocalPeer, task: Task) -> bool:
    """Return whether the user has yet to accept the evidence or a file of a done task."""
    if task.state != "done":
        return False
    return has_unaccepted_evidence(peer, task) or bool(list_gated_paths(peer, task))


def list_gated_paths(peer: LocalPeer, task: Task) -> list[str]:
    """Return the files that await acceptance, judged by name until the gate has inspected them."""
    if task.is_foreign or not is_unmerged(task):
        return []
    if (paths := list_unaccepted_paths(peer, task)) is not None:
        return paths
    from peer.coding.code.merging.self_running import classify_name

    return list(filter(classify_name, task.result_metadata.changed or ()))


def find_holders(peer: LocalPeer, tasks: Sequence[Task]) -> dict[str, list[Task]]:
    """Return the predecessors that prevent the merge of each task, oldest first, by task ID.

    Such a predecessor needs acceptance or is being worked on again.
    """
    unmerged = {task.id: task for task in tasks if task.is_own and is_unmerged(task)}
    visited = dict(unmerged)
    dependencies = {}
    pending = list(visited.values())
    for task in pending:  # The list grows.
        dependencies[task.id] = peer.home[TaskStore].list_dependencies(task)
        pending += [other for other in dependencies[task.id] if other.id not in visited]
        visited |= {other.id: other for other in dependencies[task.id]}
    holding_ids = {task.id for task in pending if _holds_dependants(peer, task)}
    holders: dict[str, dict[int, Task]] = {task.id: {} for task in (*tasks, *pending)}
    for task in sorted(pending, key=lambda task: task.row_id):
        for other in dependencies[task.id]:
            holders[task.id] |= holders[other.id]
            if other.id in holding_ids:
                holders[task.id][other.row_id] = other
    return {
        task.id: [other for _, other in sorted(holders[task.id].items()) if task.id in unmerged]
        for task in tasks
    }


def _holds_dependants(peer: LocalPeer, task: Task) -> bool:
    if task.is_merged or task.code.queue is None:
        return False
    is_settled = task.state == "done" and task.pending_action not in ("reject", "cancel")
    return not is_settled or (is_unmerged(task) and needs_acceptance(peer, task))


def is_on_peer_branch(peer: LocalPeer, task: Task) -> bool:
    """Return whether no unaccepted file ends the user's `peer/` branch before a task's commits."""
    if task.is_foreign or task.is_merged or is_left_behind(task):
        return False
    revision = task.code.last_revision if len(task.code.landed) > 1 else task.code.first_revision
    return not any(
        list_unaccepted_paths(peer, other)
        for other in peer.home[TaskStore].list_by_queue(task.code.queue or "")
        if other.id == task.id or 0 < other.code.first_revision <= revision
    )
