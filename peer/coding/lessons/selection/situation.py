"""The input and the result of a selection."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Literal

from peer.coding.lessons.staleness import FileHistory
from peer.knowledge.insights.relevance import RelevantInsight, Scope
from soma_protocol.records import record

# Claude Code replaces 10,000 characters or more from a hook with a preview.
MAX_HOOK_BYTES = 9_800

Trigger = Literal["start", "prompt", "path", "error"]


@record
class Situation:
    """An agent's place of work, and the event for which insights are selected.

    Attributes:
        scope: The repository and squads whose insights apply.
        conversation: The key under which shown insights are recorded, or "" to record none.
        root: The top directory of the agent's checkout, or "" if it has none.
        directory: The agent's working directory.
        program: The name of the agent program, such as `claude`.
        is_start: Whether the conversation is new, or has lost its context.
        prompt: The user's prompt or the text of a task.
        paths: The files that the agent reads or edits, relative to `root`.
        error: The output of a failed command.
        topics: Topics that favour an insight among those that match a text.
        readers: The full addresses of the other peers that will see the agent's result.
        is_task: Whether the agent runs a task. Its checkout is then untrusted, and the embedding
            model may be used, because no user waits.
        rules: The texts of the rule files that a task has been given.
        history: For a task, the files of its base commit, read from outside its checkout.
        closing: An instruction to put after the insights.
        max_bytes: The limit for the whole text, in UTF-8.
    """

    scope: Scope
    conversation: str = ""
    root: str = ""
    directory: str = ""
    program: str = ""
    is_start: bool = False
    prompt: str = ""
    paths: Sequence[str] = ()
    error: str = ""
    topics: Sequence[str] = ()
    readers: Collection[str] = ()
    is_task: bool = False
    rules: Sequence[str] = ()
    history: FileHistory | None = None
    closing: str = ""
    max_bytes: int = MAX_HOOK_BYTES


@record
class PromptEntry:
    """An insight as it is shown.

    Attributes:
        insight: The insight.
        is_convention: Whether it is presented as the team's convention, without the warning.
        text: Its origin and quotation, or its line in the list of omitted insights.
        keys: The keys that record it as shown.
        budget: The name of the conversation's budget that it uses.
        size: The bytes that it adds to the prompt.
    """

    insight: RelevantInsight
    is_convention: bool
    text: str
    keys: tuple[str, ...]
    budget: str = ""
    size: int = 0


@record
class Selection:
    """The insights for a situation.

    Attributes:
        text: The section of the prompt, or "" if there is nothing to show.
        entries: The insights that are shown in full.
        omitted: The insights that did not fit, and are only named.
    """

    text: str = ""
    entries: tuple[PromptEntry, ...] = ()
    omitted: tuple[PromptEntry, ...] = ()

    @property
    def ids(self) -> list[str]:
        """The ids of the insights that are shown in full."""
        return [entry.insight.id for entry in self.entries]


def identify_task_conversation(task_id: str) -> str:
    """Return the conversation key that a task's prompt and its tool calls share."""
    return f"task {task_id}"
