"""The tick's job that deletes the pull requests whose tasks are all gone."""

from __future__ import annotations

from peer.service.tick.jobs import Job, Tick


def _has_pull_requests(tick: Tick) -> bool:
    return tick.peer.home.db.read_one("SELECT 1 FROM pull_request") is not None


def _prune_pull_requests(tick: Tick) -> None:
    from peer.coding.forge.storage.pull_requests import PullRequestStore
    from peer.coding.tasks.storage.store import TaskStore

    home = tick.peer.home
    with home.transaction():
        for row in home[PullRequestStore].list_all():
            if not any(map(home[TaskStore].exists, row.tasks)):
                home[PullRequestStore].delete(row.branch)


RETENTION = (Job("old pull requests", _prune_pull_requests, _has_pull_requests),)
