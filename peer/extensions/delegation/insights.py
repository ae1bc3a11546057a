"""Show a task's agent the insights about the files and errors that it meets (TRIGGER-1).

A confined agent runs no hook command, because that would need the home. A `HookedEngine` instead
reports each tool call to the worker, and waits for the reply. Any other engine gets only the
insights in its first prompt.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress

from peer.extensions.engines.json_fields import Json, read_object, read_text
from peer.extensions.memory.selection.selector import record_shown, select_insights
from peer.extensions.memory.triggers.tool_calls import list_named_paths, read_outcome
from peer.extensions.tasks.learning.feedback import record_shown_insights
from peer.extensions.tasks.worker.attempt import Attempt
from peer.extensions.tasks.worker.prompt import build_task_situation
from soma_protocol.errors import HomeError
from soma_protocol.records import replace


class TaskInsights:
    """The source of insights during one run of an agent.

    Attributes:
        is_enabled: Whether the task's agent may be shown any.
    """

    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt
        self._root = os.path.realpath(attempt.workdir)
        self.is_enabled = build_task_situation(attempt) is not None

    def answer_hook(self, payload: Json) -> str:
        """Return the insights for a finished tool call, given in the form of a hook's input."""
        arguments = read_object(payload.get("tool_input"))
        event = read_text(payload.get("hook_event_name"))
        outcome = read_outcome(event, payload, arguments, payload.get("tool_response"))
        directory = payload.get("cwd") or self._root
        paths = self._make_relative(
            list_named_paths(payload.get("tool_name"), arguments, directory)
        )
        return self._take(paths, outcome.error, read_text(payload.get("agent_id")))

    def _make_relative(self, paths: Iterable[str]) -> list[str]:
        prefix = os.path.join(self._root, "")
        return [
            path.removeprefix(prefix).replace(os.sep, "/")
            for path in map(os.path.realpath, paths)
            if path.startswith(prefix)
        ]

    def _take(self, paths: Sequence[str], error: str, subagent: str = "") -> str:
        """Return the unseen insights, and record them. A locked home must not fail the task."""
        peer = self._attempt.peer
        with suppress(HomeError):
            # The task's readers can change during the run.
            if (paths or error) and (situation := build_task_situation(self._attempt)):
                conversation = situation.conversation + (f" {subagent!a}" if subagent else "")
                situation = replace(situation, conversation=conversation, paths=paths, error=error)
                selection = select_insights(peer, situation)
                record_shown_insights(peer, self._attempt.task, selection.ids)
                record_shown(peer, situation, selection)
                return selection.text
        return ""
