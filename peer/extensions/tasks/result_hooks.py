"""The places at which an extension inspects and delivers the changes that tasks have made."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from peer.extensions.tasks.policy.acceptance import Finding
    from peer.extensions.tasks.storage.rows import Task
    from peer.kernel.base.local_peer import LocalPeer
    from peer.kernel.base.text import Row


class ResultHooks:
    """Hooks for the results of tasks. All but `filter_gated_paths` may run git."""

    def refresh(self, peer: LocalPeer, *, may_move: bool = True) -> None:
        """Update the stored state after changes outside peer. It must be cheap if there are none.

        With `may_move`, a repository that is missing may be looked for in the current directory.
        """

    def publish(self, peer: LocalPeer, tasks: Sequence[Task]) -> None:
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
