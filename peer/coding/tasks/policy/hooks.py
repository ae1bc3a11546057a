"""The places at which an extension inspects and delivers the changes that tasks have made."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from peer.home.extension_points import list_hooks
from soma_protocol.errors import UsageError

if TYPE_CHECKING:
    from peer.coding.tasks.policy.acceptance import Finding
    from peer.coding.tasks.storage.options import TaskOptions
    from peer.coding.tasks.storage.rows import Task
    from peer.home.local_peer import LocalPeer
    from peer.home.text import Row


class ResultHooks:
    """Hooks for the results of tasks. All but `filter_gated_paths` may run git."""

    runs_repository_tasks = False

    def refresh(self, peer: LocalPeer, *, may_move: bool = True) -> None:
        """Update the stored state after changes outside peer. It must be cheap if there are none.

        With `may_move`, a repository that is missing may be looked for in the current directory.
        """

    def offer_results(self, peer: LocalPeer, tasks: Sequence[Task]) -> None:
        """Offer the results of some tasks to the user now, which a worker does only later."""

    def filter_gated_paths(self, paths: Sequence[str]) -> list[str]:
        """Return those changed files whose names alone show that the user must accept them."""
        return []

    def list_findings(self, peer: LocalPeer, tasks: Sequence[Task]) -> list[Finding]:
        """Inspect the results of some tasks, and return their findings, accepted or not."""
        return []

    def measure_changes(self, peer: LocalPeer, tasks: Sequence[Task]) -> dict[str, Row]:
        """Return the known `files`, `added`, `removed` and `conflicts` of results, by task ID."""
        return {}

    def get_review_details(self, peer: LocalPeer, task: Task) -> Row:
        """Return further details of an own result that awaits a review or a merge."""
        return {}

    def check_deletion(self, peer: LocalPeer, task: Task) -> None:
        """Raise SomaError if an old task's directory has files that exist nowhere else."""


def can_run_repository_tasks() -> bool:
    """Return whether an extension provides checkouts, checks and merge queues."""
    return any(hooks.runs_repository_tasks for hooks in list_hooks(ResultHooks))


def require_support(options: TaskOptions) -> None:
    """Raise UsageError if a task has a repository or a check, which this machine cannot handle."""
    if (options.repo or options.check) and not can_run_repository_tasks():
        raise UsageError(
            "no extension on this machine runs tasks that have a repository or a check",
            "install one, or pass --no-repo and remove --check",
        )
