"""Publish the results that were requested as pull requests, and the corrections of open ones."""

from __future__ import annotations

from collections.abc import Sequence

from peer.coding.code.merging.gate import AcceptanceNeededError, require_acceptance
from peer.coding.forge.polling.failures import assess_failure
from peer.coding.forge.pull_requests.publish import publish_tasks
from peer.coding.forge.pull_requests.state import has_unpublished_work
from peer.coding.forge.schedule import POLL_INTERVAL_MS
from peer.coding.forge.state_keys import PUBLICATION_FAILURES, PUBLICATION_RETRY_AT
from peer.coding.forge.storage.forge import ForgeIssueStore, ForgeRepositoryStore
from peer.coding.forge.storage.pull_requests import PullRequestStore
from peer.coding.tasks.lifecycle.states import is_ready
from peer.coding.tasks.progress.assess import lacks_commits
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.home.local_peer import LocalPeer
from peer.home.safe_call import call_safely


def publish_ready_work(peer: LocalPeer) -> None:
    """Publish the ready results, store the failures as problems, and schedule any retry."""
    home = peer.home
    count = home.state.get(PUBLICATION_FAILURES) + 1
    failures = {}
    is_waiting = False
    for tasks in _list_ready_groups(peer):
        outcome = call_safely(_publish, peer, tasks)
        if isinstance(outcome, Exception):
            failures[tasks[0].id[:8]] = assess_failure(outcome, count, peer.clock.wall_ms())
        elif not outcome:
            is_waiting = True
    now_ms = peer.clock.wall_ms()
    retry_times = [failure.retry_at for failure in failures.values()]
    retry_times.append(now_ms + POLL_INTERVAL_MS if is_waiting else 0)
    with home.transaction():
        home.problems.resolve_all("publication", now_ms, keep=failures)
        for short_id, failure in failures.items():
            text = f"task {short_id} is not published: {failure.text}"
            home.problems.open_or_update(
                "publication", failure.severity, text, failure.remedy, now_ms, short_id
            )
        home.state.put(PUBLICATION_FAILURES, count if failures else 0)
        home.state.put(PUBLICATION_RETRY_AT, max(retry_times))


def _list_ready_groups(peer: LocalPeer) -> list[list[Task]]:
    """Return the unpublished tasks of each pull request. A plan waits for all of its tasks."""
    home = peer.home
    groups: dict[str, list[Task]] = {}
    for task in home[TaskStore].list_checkable_results():
        if not has_unpublished_work(peer, task):
            continue
        row = home[PullRequestStore].find_by_task(task.id)
        if row is not None and not row.is_active:
            continue
        if task.options.pull_request and task.code.queue:
            members = home[TaskStore].list_by_plan(task.plan) if task.plan else []
            members = [other for other in members if other.options.pull_request]
            if all(is_ready(other) or other.state == "cancelled" for other in members):
                groups.setdefault(task.code.queue, []).append(task)
        elif row is not None and row.state != "pushed":
            groups.setdefault(row.branch, []).append(task)
    return list(groups.values())


def _publish(peer: LocalPeer, tasks: Sequence[Task]) -> bool:
    """Publish tasks together. Return False if they wait for a reason that the status shows."""
    if any(lacks_commits(peer, task) or _is_forge_unavailable(peer, task) for task in tasks):
        return False
    try:
        require_acceptance(peer, tasks)  # A held result costs no request.
        outcome = publish_tasks(peer, [task.id for task in tasks], is_automatic=True)
    except AcceptanceNeededError:
        return False
    if outcome.failures:
        raise outcome.failures[0].error
    return not any(has_unpublished_work(peer, peer.home[TaskStore].get(task.id)) for task in tasks)


def _is_forge_unavailable(peer: LocalPeer, task: Task) -> bool:
    row = peer.home[ForgeIssueStore].find_by_task(task.id)
    source = row or peer.home[PullRequestStore].find_by_task(task.id)
    repository = peer.home[ForgeRepositoryStore].find(source.repository) if source else None
    return repository is not None and repository.error_code not in ("", "partial")
