"""The places at which an extension takes part in a worker's attempts at tasks."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from peer.extensions.tasks.storage.rows import Task
    from peer.extensions.tasks.worker.attempt import Attempt
    from peer.home.local_peer import LocalPeer


class AttemptHooks:
    """Hooks for a worker, which provide checkouts, run checks and add to prompts."""

    def select_attempt_class(self, task: Task) -> type[Attempt] | None:
        """Return the class that provides a task's workspace, or None if a directory suffices."""
        return None

    def describe_workspace(self, attempt: Attempt, *, has_tools: bool) -> Iterable[str]:
        """Return the sections of a prompt that say how the agent's files become its result."""
        return ()

    def describe_inputs(self, task: Task, inputs_directory: str) -> Iterable[str]:
        """Return the sections of an agent's prompt that follow the list of its input files."""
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
