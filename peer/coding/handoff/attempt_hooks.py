"""Give the agent of a handoff the conversation that it continues."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING

from peer.coding.tasks.worker.hooks import AttemptHooks, PromptPlace

if TYPE_CHECKING:
    from peer.coding.tasks.worker.attempt import Attempt


class HandoffAttemptHooks(AttemptHooks):
    """The prompt of a handoff."""

    def extend_prompt(
        self, attempt: Attempt, place: PromptPlace, *, has_tools: bool
    ) -> Iterator[str]:
        """Quote the conversation, if the task is a handoff."""
        if place == "inputs" and attempt.task.origin.is_handoff:
            from peer.coding.handoff.prompt import describe_conversation
            from peer.coding.tasks.task_paths import CONVERSATION, FILES

            yield describe_conversation(os.path.join(attempt.inputs_directory, FILES, CONVERSATION))
