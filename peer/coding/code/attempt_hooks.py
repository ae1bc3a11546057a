"""Let a worker run the tasks that have a repository or a check."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from peer.coding.tasks.storage.worker_files import list_open_workspaces
from peer.coding.tasks.worker.hooks import AttemptHooks, PromptPlace

if TYPE_CHECKING:
    from peer.coding.tasks.storage.rows import Task
    from peer.coding.tasks.worker.attempt import Attempt
    from peer.home.local_peer import LocalPeer


class CodeAttemptHooks(AttemptHooks):
    """Provides checkouts and runs the merge queues."""

    def select_attempt_class(self, task: Task) -> type[Attempt] | None:
        """Give a task with a repository a checkout."""
        if not task.options.repo:
            return None
        from peer.coding.code.attempts.attempt import RepositoryAttempt

        return RepositoryAttempt

    def extend_prompt(
        self, attempt: Attempt, place: PromptPlace, *, has_tools: bool
    ) -> Iterable[str]:
        """Describe the private clone of a task with a repository, the setup and the checks."""
        from peer.coding.code.attempts.prompt import describe_commands, describe_repository

        if place == "workspace" and attempt.task.options.repo:
            return describe_repository(attempt, has_tools)
        return describe_commands(attempt) if place == "commands" else ()

    def integrate_results(
        self, peer: LocalPeer, after_step: Callable[[], None], should_stop: Callable[[], bool]
    ) -> None:
        """Run baselines, checks and landings."""
        from peer.coding.code.queue.merge_queue import run_merge_queues

        run_merge_queues(peer, after_step, should_stop)

    def release_workspaces(self, peer: LocalPeer) -> None:
        """Delete the checkouts and packages of finished tasks."""
        if list_open_workspaces(peer):
            from peer.coding.code.workspace.cleanup import release_workspaces

            release_workspaces(peer)

    def clean_up(self, peer: LocalPeer) -> None:
        """End the checks whose caller has died."""
        from peer.coding.code.workspace.check_slots import clean_up_checks

        clean_up_checks(peer)
