"""The places at which an extension takes part in a worker's attempts at tasks."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Literal

if TYPE_CHECKING:
    from peer.coding.tasks.storage.rows import Task
    from peer.coding.tasks.worker.attempt import Attempt
    from peer.engines.json_fields import Json
    from peer.home.local_peer import LocalPeer

# In the order of a prompt: after the list of input files; how the agent's files become its result;
# the commands that run around the agent; and the team's knowledge.
PromptPlace = Literal["inputs", "workspace", "commands", "knowledge"]


class AttemptHooks:
    """Hooks for a worker, which provide checkouts, run checks and add to prompts."""

    def select_attempt_class(self, task: Task) -> type[Attempt] | None:
        """Return the class that provides a task's workspace, or None if a directory suffices."""
        return None

    def extend_prompt(
        self, attempt: Attempt, place: PromptPlace, *, has_tools: bool
    ) -> Iterable[str]:
        """Return further sections of the prompt with which an agent's session begins.

        Args:
            attempt: The attempt.
            place: The part of the prompt. A review or a plan has only `inputs` and `knowledge`.
            has_tools: Whether the agent can call the task tools.
        """
        return ()

    def follow_tool_calls(self, attempt: Attempt) -> Callable[[Json], str] | None:
        """Return a function that comments on the tool calls of one run of an agent, or None.

        It takes a finished call in the form of a hook's input, and returns text for the agent.
        """
        return None

    def integrate_results(
        self, peer: LocalPeer, after_step: Callable[[], None], should_stop: Callable[[], bool]
    ) -> None:
        """Run the steps of the free merge queues, in the worker's thread for them."""

    def release_workspaces(self, peer: LocalPeer) -> None:
        """Delete the workspaces of finished tasks."""

    def clean_up(self, peer: LocalPeer) -> None:
        """Kill the processes and delete the temporary files that dead workers have left."""
