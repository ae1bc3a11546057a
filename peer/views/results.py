"""List the user's results that await a merge or an acceptance, and their action items.

Nothing here runs git, because ticks build action items too.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import get_args

from peer.core.labels import parse_label
from peer.core.local_peer import LocalPeer
from peer.core.text import format_count, one_line
from peer.git.read_only import format_paths
from peer.storage.tasks.rows import Task
from peer.tasks.lifecycle.baselines import list_merge_predecessors
from peer.tasks.lifecycle.evidence import (
    Evidence,
    derive_evidence,
    describe_result,
    list_changed_tests,
)
from peer.tasks.lifecycle.merge_records import is_reverted, is_stranded
from peer.tasks.lifecycle.merge_state import is_left_behind
from peer.tasks.merging.self_running import classify_name
from peer.tasks.policy.acceptance import has_unaccepted_evidence, list_unaccepted_paths
from peer.tasks.progress.assess import lacks_commits
from peer.views.models import ActionItem, make_action_item
from peer.views.questions import is_awaiting_user
from soma_protocol.messages import Severity
from soma_protocol.records import replace

_MAX_NAMED_TASKS = 3


def list_open_results(peer: LocalPeer, label: str = "") -> list[Task]:
    """Return the user's done tasks to merge or to accept, optionally only those with a label."""
    return [
        task
        for task in peer.home.tasks.list_checkable_results()
        if not label or parse_label(label) in task.options.labels
        if is_unmerged(task) or needs_acceptance(peer, task)
    ]


def is_unmerged(task: Task) -> bool:
    """Return whether a task is done and has commits that the user's branch lacks."""
    return task.state == "done" and bool(task.code.landed) and not task.is_merged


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
    return list(filter(classify_name, task.result_metadata.changed or ()))


def find_holders(peer: LocalPeer, tasks: Sequence[Task]) -> dict[str, list[Task]]:
    """Return the predecessors that prevent the merge of each task, oldest first, by task ID.

    Such a predecessor needs acceptance, was reverted or is being worked on again.
    """
    unmerged = {task.id: task for task in tasks if task.is_own and is_unmerged(task)}
    visited = dict(unmerged)
    dependencies = {}
    pending = list(visited.values())
    for task in pending:  # The list grows.
        dependencies[task.id] = list_merge_predecessors(peer, task)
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
        return is_reverted(peer, task)
    is_settled = task.state == "done" and task.pending_action not in ("reject", "cancel")
    return not is_settled or (is_unmerged(task) and needs_acceptance(peer, task))


def is_on_peer_branch(peer: LocalPeer, task: Task) -> bool:
    """Return whether no unaccepted file ends the user's `peer/` branch before a task's commits."""
    if task.is_foreign or task.is_merged or is_left_behind(task):
        return False
    revision = task.code.last_revision if len(task.code.landed) > 1 else task.code.first_revision
    return not any(
        list_unaccepted_paths(peer, other)
        for other in peer.home.tasks.list_by_queue(task.code.queue or "")
        if other.id == task.id or 0 < other.code.first_revision <= revision
    )


def list_result_items(peer: LocalPeer, *, summarize: bool = True) -> Iterator[ActionItem]:
    """Yield the items for unaccepted results, and one for all that can be merged as they are.

    Args:
        peer: The local peer.
        summarize: Whether tasks with the same evidence share one item.
    """
    tasks = [
        task
        for task in list_open_results(peer)
        if is_awaiting_user(task) and not (is_stranded(peer, task) or lacks_commits(peer, task))
    ]
    weak = [task for task in tasks if has_unaccepted_evidence(peer, task)]
    for evidence in get_args(Evidence):
        members = [task for task in weak if derive_evidence(task) == evidence]
        for group in filter(None, [members] if summarize else [[task] for task in members]):
            tests = sorted({path for task in group for path in list_changed_tests(task)})
            # Only a check that has failed in some way is worth a notification at night.
            severity: Severity = "critical" if evidence in ("flaky", "tests_changed") else "warn"
            yield _make_item(peer, group, describe_result(evidence, tests), severity)
    if gated := [task for task in tasks if list_gated_paths(peer, task)]:
        paths = sorted({path for task in gated for path in list_gated_paths(peer, task)})
        yield _make_item(peer, gated, f"files to accept by name: {format_paths(paths)}", "warn")
    holders = find_holders(peer, tasks)
    reverted = {other.id[:8] for others in holders.values() for other in others if other.is_merged}
    if orphans := [task for task in tasks if any(other.is_merged for other in holders[task.id])]:
        text = f"{format_count(len(orphans), 'task depends', 'tasks depend')} on reverted work"
        ids = " ".join([*sorted(reverted), *(task.id[:8] for task in orphans)])
        short_id = orphans[0].id[:8]
        remedy = f"restore it with `peer task merge {ids}`, or run `peer task cancel {short_id}`"
        yield make_action_item(peer, "merge", short_id, text, remedy, orphans[0].since_ms, "warn")
    if ready := [task for task in tasks if not (needs_acceptance(peer, task) or holders[task.id])]:
        text = f"{format_count(len(ready), 'task is', 'tasks are')} ready to merge"
        remedy = "review with `peer task diff`, then run `peer task merge`"
        yield make_action_item(peer, "merge", "", text, remedy, ready[0].since_ms, "info")


def _make_item(
    peer: LocalPeer, tasks: Sequence[Task], cause: str, severity: Severity
) -> ActionItem:
    first, *others = tasks
    short_id = first.id[:8]
    text = f"task {short_id}: {cause} ({one_line(first.text, 50)})"
    if all(task.code.landed for task in tasks):
        diff = "peer task diff" if others else f"peer task diff {short_id}"
        merge = "peer task merge" if others else f"peer task merge {short_id}"
        remedy = f"read `{diff}`; `{merge}` asks for your acceptance"
    else:
        remedy = (
            f"read `peer task show {short_id}`, then run `peer task accept {short_id}` or "
            f"`peer task reject {short_id} WHY`"
        )
    if others:
        ids = ", ".join(task.id[:8] for task in tasks[:_MAX_NAMED_TASKS])
        text = f"{len(tasks)} tasks: {cause} ({ids}{', …' * (len(tasks) > _MAX_NAMED_TASKS)})"
    subject = "" if others else short_id
    item = make_action_item(peer, "unaccepted", subject, text, remedy, first.since_ms, severity)
    return replace(item, tasks=tuple(task.id for task in tasks))
