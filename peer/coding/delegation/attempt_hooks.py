"""Give the agent of a task the insights that a session would get."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from peer.coding.tasks.worker.hooks import AttemptHooks, PromptPlace

if TYPE_CHECKING:
    from peer.coding.tasks.worker.attempt import Attempt
    from peer.engines.json_fields import Json


class DelegationAttemptHooks(AttemptHooks):
    """The insights in prompts and after tool calls."""

    def extend_prompt(
        self, attempt: Attempt, place: PromptPlace, *, has_tools: bool
    ) -> Iterable[str]:
        """Return the team's rules, and the insights that match the task."""
        if place != "knowledge":
            return ()
        from peer.coding.delegation.insights import describe_insights

        return describe_insights(attempt, has_tools)

    def follow_tool_calls(self, attempt: Attempt) -> Callable[[Json], str] | None:
        """Return the source of insights about files and errors, if the agent may see any."""
        from peer.coding.delegation.insights import TaskInsights

        insights = TaskInsights(attempt)
        return insights.answer_hook if insights.is_enabled else None
