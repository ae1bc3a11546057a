"""Action items for results that wait for the user."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import get_args

from peer.coding.forge.pull_requests.state import has_unpublished_work
from peer.coding.forge.storage.pull_requests import PullRequestStore
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.lifecycle.evidence import (
    Evidence,
    derive_evidence,
    describe_result,
    list_changed_tests,
)
from peer.coding.tasks.lifecycle.merge_records import is_for_pull_request, is_stranded
from peer.coding.tasks.policy.acceptance import has_unaccepted_evidence
from peer.coding.tasks.progress.assess import lacks_commits
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.views.questions import is_awaiting_user
from peer.coding.tasks.views.results import (
    find_holders,
    list_gated_paths,
    list_open_results,
    needs_acceptance,
)
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.home.text import format_count, one_line
from peer.interfaces.views.models import make_action_item
from soma_protocol.messages import Severity
from soma_protocol.records import replace

_MAX_NAMED_TASKS = 3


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
        if not task.origin.is_handoff
    ]
    weak = [task for task in tasks if has_unaccepted_evidence(peer, task)]
    for evidence in get_args(Evidence):
        members = [task for task in weak if derive_evidence(task) == evidence]
        for group in filter(None, [members] if summarize else [[task] for task in members]):
            tests = sorted({path for task in group for path in list_changed_tests(task)})
            # Only a check that has failed in some way is worth a notification at night.
            severity: Severity = "critical" if evidence in ("flaky", "tests_changed") else "warn"
            cause = describe_result(evidence, tests)
            yield _make_item(peer, group, cause, severity)
    if gated := [task for task in tasks if list_gated_paths(peer, task)]:
        paths = sorted({path for task in gated for path in list_gated_paths(peer, task)})
        yield _make_item(peer, gated, f"files to accept by name: {format_paths(paths)}", "warn")
    holders = find_holders(peer, tasks)
    accepted = [task for task in tasks if not (needs_acceptance(peer, task) or holders[task.id])]
    yield from _list_pull_request_items(peer, accepted)
    yield from _list_handoff_items(peer)
    if ready := [task for task in accepted if not is_for_pull_request(peer, task)]:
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
        if requested := [task.id[:8] for task in tasks if is_for_pull_request(peer, task)]:
            diff = f"peer task diff {requested[0]}"
            merge = f"peer task merge {requested[0]} --pr"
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


def _list_pull_request_items(peer: LocalPeer, accepted: Sequence[Task]) -> Iterator[ActionItem]:
    """Yield an item for each pull request that waits for a person, and not for the poll."""
    items = {}
    for task in accepted:
        row = peer.home[PullRequestStore].find_by_task(task.id)
        if row is None or not is_for_pull_request(peer, task):
            continue
        short_id = task.id[:8]
        if has_unpublished_work(peer, task):
            if row.state == "open" or (row.is_active and task.options.pull_request):
                continue
            text = f"task {short_id} has unpublished work"
            remedy = f"run `peer task merge {short_id} --pr`"
        elif row.url:
            text = f"task {short_id} is in pull request #{row.number}"
            remedy = f"review and merge {row.url}"
        else:
            text = f"task {short_id} is on the branch {row.branch} of {row.remote}"
            remedy = f"merge it into {row.base} on that server, then run `git pull`"
        text += f" ({one_line(task.text, 35)})"
        items[row.branch] = make_action_item(
            peer, "merge", short_id, text, remedy, task.since_ms, "info"
        )
    yield from items.values()


def _list_handoff_items(peer: LocalPeer) -> Iterator[ActionItem]:
    """Yield an item for each handoff that is done, or was stopped but not taken back."""
    for task in peer.home[TaskStore].list_handoffs():
        if task.is_open_handoff and task.state in ("done", "cancelled") and is_awaiting_user(task):
            short_id = task.id[:8]
            state = "is done" if task.state == "done" else "has stopped"
            text = f"handoff {short_id} {state} ({one_line(task.text, 50)})"
            remedy = f"take its work back with `peer handoff back {short_id}`"
            yield make_action_item(peer, "merge", short_id, text, remedy, task.since_ms, "info")
