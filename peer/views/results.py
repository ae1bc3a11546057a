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
from peer.tasks.lifecycle.evidence import (
    Evidence,
    derive_evidence,
    describe_result,
    list_changed_tests,
)
from peer.tasks.lifecycle.merge_records import is_stranded
from peer.tasks.merging.self_running import classify_name
from peer.tasks.policy.acceptance import has_unaccepted_evidence, list_unaccepted_paths
from peer.views.models import ActionItem, make_action_item
from peer.views.questions import is_awaiting_user
from soma_protocol.messages import Severity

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


def list_result_items(peer: LocalPeer, *, summarize: bool = True) -> Iterator[ActionItem]:
    """Yield the items for unaccepted results, and one for all that can be merged as they are.

    Args:
        peer: The local peer.
        summarize: Whether tasks with the same evidence share one item.
    """
    tasks = [
        task
        for task in list_open_results(peer)
        if is_awaiting_user(task) and not is_stranded(peer, task)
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
    if ready := [task for task in tasks if not needs_acceptance(peer, task)]:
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
    return make_action_item(peer, "unaccepted", subject, text, remedy, first.since_ms, severity)
