"""Show the stored state of the repositories on forges. Nothing here makes a request."""

from __future__ import annotations

import json
from collections.abc import Iterator

from peer.coding.forge.schedule import list_poll_times
from peer.coding.forge.storage.forge import (
    ForgeIssue,
    ForgeIssueStore,
    ForgeRepository,
    ForgeRepositoryStore,
)
from peer.coding.forge.storage.pull_requests import PullRequestStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.views.tasks import summarize_task
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.text import Row, format_timestamp
from peer.interfaces.views.models import make_action_item
from peer.trust.policy import show

_STALE_AFTER_MS = 30 * 60_000


def summarize_forges(peer: LocalPeer) -> Row:
    """Return the `repositories` that are polled, and the `problems` of polls and publications."""
    return {
        "repositories": [_summarize_repository(peer, row) for row in _list_polled(peer)],
        "problems": [item.to_json() for item in _list_problems(peer)],
    }


def list_stale_poll_items(peer: LocalPeer) -> Iterator[ActionItem]:
    """Yield a warning for each repository whose polls have stopped without an error."""
    for repository in _list_polled(peer):
        if _derive_poll_state(peer, repository) == "stale":
            text = f"{repository.url} has not been polled for over 30 minutes"
            remedy = "poll with `peer forge status --refresh`; `peer setup` starts the service"
            since_ms = repository.polled_at
            yield make_action_item(peer, "forge", repository.url, text, remedy, since_ms, "warn")


def list_departure_warnings(peer: LocalPeer) -> Iterator[str]:
    """Describe the work on forges that ends with this peer, because no other takes it over."""
    for repository in _list_polled(peer):
        if repository.label:
            yield f"this machine stops watching {repository.url}"
        for row in peer.home[PullRequestStore].list_open(repository.url):
            yield f"{row.url} stays open, but no agent acts on its feedback"


def _list_problems(peer: LocalPeer) -> Iterator[ActionItem]:
    for problem in peer.home.problems.list_open("forge", "publication"):
        kind, _, subject, severity, text, remedy, since_ms, *_ = problem
        yield make_action_item(peer, kind, subject, show(peer, text), remedy, since_ms, severity)
    yield from list_stale_poll_items(peer)


def _list_polled(peer: LocalPeer) -> list[ForgeRepository]:
    urls = list_poll_times(peer.home.db)
    return [peer.home[ForgeRepositoryStore].get(url) for url in urls]


def _derive_poll_state(peer: LocalPeer, repository: ForgeRepository) -> str:
    if peer.home.state.has(state_keys.HAS_LEFT):
        return "stopped"
    if repository.error_code:
        return repository.error_code
    if not repository.polled_at:
        return "pending"
    return "stale" if peer.clock.wall_ms() - repository.polled_at > _STALE_AFTER_MS else "ok"


def _summarize_repository(peer: LocalPeer, repository: ForgeRepository) -> Row:
    issues = peer.home[ForgeIssueStore].list_current(repository.url)
    return {
        "url": repository.url,
        "path": repository.path,
        "label": repository.label or None,
        "trusted": list(repository.trusted),
        "daily_budget": repository.daily_budget / 1_000_000,
        "state": _derive_poll_state(peer, repository),
        "error": repository.error or None,
        "polled_at": format_timestamp(repository.polled_at) if repository.polled_at else None,
        "next_poll_at": format_timestamp(max(repository.next_poll_at, peer.clock.wall_ms())),
        "issues": [_summarize_issue(peer, issue) for issue in issues],
        "pull_requests": [
            {"number": row.number, "url": row.url, "tasks": list(row.tasks)}
            | {"omissions": json.loads(row.feedback).get("omissions", [])}
            for row in peer.home[PullRequestStore].list_open(repository.url)
        ],
    }


def _summarize_issue(peer: LocalPeer, issue: ForgeIssue) -> Row:
    state, reason = "finished" if issue.task else "refused", issue.reason
    if peer.home[TaskStore].exists(issue.task):
        task = summarize_task(peer, peer.home[TaskStore].get(issue.task))
        state = "merged" if task.merged else task.state_label.replace(" ", "_")
        reason = task.reason or ""
        if task.needs_acceptance:
            reason = f"review it with `peer task diff {task.id[:8]}`"
    pull_request = peer.home[PullRequestStore].find_by_task(issue.task)
    return {
        "number": issue.number,
        "url": issue.url,
        "task": issue.task or None,
        "state": state,
        "reason": reason or None,
        "omissions": json.loads(issue.feedback).get("omissions", []),
        "pull_request": pull_request.url if pull_request and pull_request.url else None,
    }
