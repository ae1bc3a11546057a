"""Read and modify the repositories, issues and pull requests of forges."""

from __future__ import annotations

from typing import Unpack

from peer.extensions.forge.storage.forge import (
    ForgeIssue,
    ForgeIssueStore,
    ForgeRepository,
    ForgeRepositoryStore,
)
from peer.extensions.forge.storage.pull_requests import (
    PullRequestChanges,
    PullRequestRow,
    PullRequestStore,
)
from tests.support.homes._base import HomeOwner, _get_home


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
