"""The places at which other extensions take part in the life of a task.

Ticks load the subclasses, so their modules import little until they have work. No restriction on a
task depends on a hook, because a peer that lacks the extension must enforce it too.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from peer.home.extension_points import list_hooks

if TYPE_CHECKING:
    from peer.coding.tasks.pull_requests import PullRequestSummary, RemoteBase
    from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
    from peer.coding.tasks.storage.rows import Task
    from peer.home.local_peer import LocalPeer
    from soma_protocol.errors import SomaError


class TaskHooks:
    """The calls from submitters, coordinators and workers to other extensions."""

    opens_pull_requests = False

    def needs_worker(self, peer: LocalPeer) -> bool:
        """Return whether a worker has to start for `run_jobs`, even without a task."""
        return False

    def run_jobs(self, peer: LocalPeer) -> None:
        """Do the work that is due and too slow for a tick, before a worker dispatches tasks."""

    def describe_duty(self, peer: LocalPeer) -> str:
        """Return a reason why this machine has to stay on even without tasks, or ""."""
        return ""

    def check_request(
        self, peer: LocalPeer, options: Sequence[TaskOptions], origin: TaskOrigin
    ) -> list[str]:
        """Return warnings about requested tasks, or refuse them with a SomaError."""
        return []

    def get_daily_budget(self, peer: LocalPeer, repository: str) -> int:
        """Return a repository's present daily budget, or 0 to use the one in a task's origin."""
        return 0

    def collect_context(self, peer: LocalPeer, task: Task, *, may_embed: bool) -> dict[str, str]:
        """Return further context files for a task's assignee, by name.

        `may_embed` is False in a tick, which must not load the embedding model.
        """
        return {}

    def fetch_base(self, peer: LocalPeer, path: str, branch: str) -> RemoteBase | None:
        """Fetch the remote's branch at which a pull request from the clone at `path` starts."""
        return None

    def find_publication(self, peer: LocalPeer, task: Task) -> PullRequestSummary | None:
        """Return the stored state of a task's pull request, or None if it is not to have one."""
        return None

    def publish_results(self, peer: LocalPeer, ids: Sequence[str]) -> SomaError | None:
        """Publish the results that the user has waited for. Return the reason if one is left."""
        return None


def can_open_pull_requests() -> bool:
    """Return whether `--pr` exists, so that a hint may suggest it."""
    return any(hooks.opens_pull_requests for hooks in list_hooks(TaskHooks))
