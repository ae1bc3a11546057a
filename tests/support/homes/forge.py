"""Read and modify the repositories, issues and pull requests of forges."""

from __future__ import annotations

from typing import Unpack

from peer.coding.forge.storage.forge import (
    ForgeIssue,
    ForgeIssueStore,
    ForgeRepository,
    ForgeRepositoryStore,
)
from peer.coding.forge.storage.pull_requests import (
    PullRequestChanges,
    PullRequestRow,
    PullRequestStore,
)
from tests.support.homes._base import HomeOwner, _get_home
from tests.support.homes.tasks import *  # noqa: F403


def register_forge_repository(owner: HomeOwner, url: str, path: str) -> ForgeRepository:
    """Add a repository with its clone, and return its row."""
    home = _get_home(owner)
    with home.db.atomic():
        home[ForgeRepositoryStore].register(url, path)
    return home[ForgeRepositoryStore].get(url)


def put_forge_issue(owner: HomeOwner, issue: ForgeIssue) -> None:
    """Add an issue, or replace all but its `feedback`."""
    with _get_home(owner).db.atomic():
        _get_home(owner)[ForgeIssueStore].put(issue)


def list_pull_requests(owner: HomeOwner) -> list[PullRequestRow]:
    """Return all pull requests, oldest first."""
    return _get_home(owner)[PullRequestStore].list_all()


def add_pull_request(owner: HomeOwner, row: PullRequestRow) -> None:
    """Add the row of a pull request."""
    with _get_home(owner).db.atomic():
        _get_home(owner)[PullRequestStore].add(row)


def update_pull_request(
    owner: HomeOwner, branch: str, **changes: Unpack[PullRequestChanges]
) -> None:
    """Change some columns of a branch's pull request."""
    with _get_home(owner).db.atomic():
        _get_home(owner)[PullRequestStore].update(branch, **changes)


def set_repository_budget(owner: HomeOwner, url: str, micro_usd: int) -> None:
    """Set the daily budget of a repository on a forge."""
    home = _get_home(owner)
    with home.db.atomic():
        home[ForgeRepositoryStore].register(url, "")
        home[ForgeRepositoryStore].update(url, daily_budget=micro_usd)


def mark_pull_request_open(owner: HomeOwner, branch: str) -> None:
    """Treat a pushed branch as if a forge had opened its pull request."""
    home = _get_home(owner)
    with home.transaction():
        home[PullRequestStore].update(branch, state="open")
