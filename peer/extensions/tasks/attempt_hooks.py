"""The places at which an extension lets a worker run tasks that have a repository or a check."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from peer.kernel.extension_points import list_hooks
from soma_protocol.errors import UsageError

if TYPE_CHECKING:
    from peer.extensions.tasks.storage.options import TaskOptions
    from peer.extensions.tasks.storage.rows import Task
    from peer.extensions.tasks.worker.attempt import Attempt
    from peer.kernel.base.local_peer import LocalPeer


class AttemptHooks:
    """Hooks for a worker. A subclass provides the checkouts and runs the checks."""

    def select_attempt_class(self, task: Task) -> type[Attempt] | None:
        """Return the class that provides a task's workspace, or None if a directory suffices."""
        return None

    def describe_workspace(self, attempt: Attempt, *, has_tools: bool) -> Iterable[str]:
        """Return the sections of a prompt that say how the agent's files become its result."""
        return ()

    def describe_commands(self, attempt: Attempt) -> Iterable[str]:
        """Return the sections of a prompt about the commands that run around the agent."""
        return ()

    def run_merge_queues(
        self, peer: LocalPeer, after_step: Callable[[], None], should_stop: Callable[[], bool]
    ) -> None:
        """Run the steps of the free merge queues, in the worker's thread for them."""

    def release_workspaces(self, peer: LocalPeer) -> None:
        """Delete the workspaces of finished tasks."""

    def clean_up(self, peer: LocalPeer) -> None:
        """Kill the processes and delete the temporary files that dead workers have left."""


def require_support(options: TaskOptions) -> None:
    """Raise UsageError if a task has a repository or a check, which this machine cannot handle."""
    if (options.repo or options.check) and not list_hooks(AttemptHooks):
        raise UsageError(
            "no extension on this machine runs tasks that have a repository or a check",
            "install one, or pass --no-repo and remove --check",
        )
