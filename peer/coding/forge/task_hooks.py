"""Poll forges from a worker, and connect tasks with their pull requests."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from peer.coding.forge.schedule import is_poll_due, is_watching
from peer.coding.tasks.hooks import TaskHooks

if TYPE_CHECKING:
    from peer.coding.tasks.pull_requests import PullRequestSummary, RemoteBase
    from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
    from peer.coding.tasks.storage.rows import Task
    from peer.home.local_peer import LocalPeer
    from soma_protocol.errors import SomaError


class ForgeTaskHooks(TaskHooks):
    """The polls, daily budgets and pull requests of repositories on forges."""

    opens_pull_requests = True

    def needs_worker(self, peer: LocalPeer) -> bool:
        """Return whether a poll is due."""
        return is_poll_due(peer)

    def run_jobs(self, peer: LocalPeer) -> None:
        """Poll before tasks are dispatched, because a poll may add or cancel some."""
        if is_poll_due(peer):
            from peer.coding.forge.polling.poll import poll_forges

            poll_forges(peer)

    def describe_duty(self, peer: LocalPeer) -> str:
        """Say whether this machine watches a repository."""
        return "it watches issues" if is_watching(peer.home.db) else ""

    def check_request(
        self, peer: LocalPeer, options: Sequence[TaskOptions], origin: TaskOrigin
    ) -> list[str]:
        """Refuse tasks that could not be published, while the user is there to provide a token."""
        paths = {each.repo for each in options if each.pull_request}
        if not paths or origin.forge is not None:
            return []
        from peer.coding.forge.clients.connection import require_write_access
        from peer.coding.forge.pull_requests.remote_base import (
            find_forge,
            read_base_url,
        )

        for path in paths:
            if forge := find_forge(peer, read_base_url(path)):
                require_write_access(forge)
        return []

    def get_daily_budget(self, peer: LocalPeer, repository: str) -> int:
        """Return the budget of the latest `peer forge watch`, if any."""
        from peer.coding.forge.storage.forge import ForgeRepositoryStore

        watched = peer.home[ForgeRepositoryStore].find(repository)
        return watched.daily_budget if watched else 0

    def fetch_base(self, peer: LocalPeer, path: str, branch: str) -> RemoteBase:
        """Fetch the branch, with the forge's token if there is one."""
        from peer.coding.forge.pull_requests.remote_base import fetch_base

        return fetch_base(peer, path, branch)

    def find_publication(self, peer: LocalPeer, task: Task) -> PullRequestSummary | None:
        """Return the state of the pull request of an own task with a repository."""
        if task.is_foreign or task.code.queue is None:
            return None
        from peer.coding.forge.pull_requests.state import summarize_pull_request

        return summarize_pull_request(peer, task)

    def publish_results(self, peer: LocalPeer, ids: Sequence[str]) -> SomaError | None:
        """Open the pull requests that these tasks were submitted for."""
        from peer.coding.forge.polling.commands import publish_requested

        return publish_requested(peer, ids)
