"""Show a task's agent insights, in its prompt and for the files and errors it meets (TRIGGER-1).

A confined agent runs no hook command, because that would need the home. A `HookedEngine` instead
reports each tool call to the worker, and waits for the reply. Any other engine gets only the
insights in its first prompt.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

from peer.coding.delegation.file_history import open_task_history
from peer.coding.lessons.selection.formatting import CONVENTIONS_HEADING, NOTES_HEADING
from peer.coding.lessons.selection.selector import record_shown, select_insights
from peer.coding.lessons.selection.situation import Situation, identify_task_conversation
from peer.coding.lessons.storage.shown_insights import ShownInsightStore
from peer.coding.lessons.triggers.tool_calls import list_named_paths, read_outcome
from peer.coding.tasks.learning.feedback import record_shown_insights
from peer.coding.tasks.lifecycle.context_files import (
    TEAM_CONVENTIONS,
    TEAM_INSIGHTS,
)
from peer.coding.tasks.policy.provenance import find_lesson_owner, list_readers
from peer.coding.tasks.repository.repositories import identify_task_repository
from peer.coding.tasks.storage.sync import TaskSyncStore
from peer.coding.tasks.worker.attempt import Attempt
from peer.engines.json_fields import Json, read_object, read_text
from peer.home.untrusted import quote_untrusted
from peer.knowledge.insights.relevance import build_scope
from peer.knowledge.settings import MEMORY
from peer.trust.governance.squads import is_pool_worker
from soma_protocol.errors import HomeError
from soma_protocol.records import replace

_FEEDBACK_WITH_TOOL = (
    "Pass `finish` the ids of those that helped in `helped`, of those no longer true in"
    " `outdated`, and of those never true in `wrong`."
)
_FEEDBACK_WITH_OUTPUT = (
    "End your output with a line `HELPED: ids` for those that helped, `OUTDATED: ids` for those"
    " no longer true, and `WRONG: ids` for those never true."
)
_MAX_INSIGHT_BYTES = 14_000


class TaskInsights:
    """The source of insights during one run of an agent.

    Attributes:
        is_enabled: Whether the task's agent may be shown any.
    """

    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt
        self._root = os.path.realpath(attempt.workdir)
        self.is_enabled = _build_situation(attempt) is not None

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
            if (paths or error) and (situation := _build_situation(self._attempt)):
                conversation = situation.conversation + (f" {subagent!a}" if subagent else "")
                situation = replace(situation, conversation=conversation, paths=paths, error=error)
                selection = select_insights(peer, situation)
                record_shown_insights(peer, self._attempt.task, selection.ids)
                record_shown(peer, situation, selection)
                return selection.text
        return ""


def _build_situation(attempt: Attempt) -> Situation | None:
    """Return where a task's agent works and who reads its result, or None to show no insight."""
    peer = attempt.peer
    task = attempt.task
    if peer.settings[MEMORY].inject == "no" or task.origin.withholds_knowledge:
        return None
    readers = list_readers(peer, task)
    scope = build_scope(peer, identify_task_repository(peer, task))
    return Situation(
        replace(scope, submitter=find_lesson_owner(peer, task)),
        conversation=identify_task_conversation(task.id),
        root=attempt.workdir if task.options.repo else "",
        directory=attempt.workdir,
        topics=task.options.labels,
        readers=readers,
        is_task=True,
        rules=[rule.text for rule in attempt.equipment.rules],
        history=open_task_history(peer, task),
    )


def describe_insights(attempt: Attempt, has_tools: bool) -> Iterator[str]:
    """Show the rules and insights that this peer trusts and all readers of the result may see."""
    peer = attempt.peer
    task = attempt.task
    situation = _build_situation(attempt)
    if situation is None:
        return
    if is_pool_worker(peer.name):
        received = peer.home[TaskSyncStore].get_context(task.row_id)
        for name, heading in (
            (TEAM_CONVENTIONS, CONVENTIONS_HEADING),
            (TEAM_INSIGHTS, NOTES_HEADING),
        ):
            if name in received:
                yield f"{heading}\n{quote_untrusted(received[name])}"
        return
    request = _FEEDBACK_WITH_TOOL if has_tools else _FEEDBACK_WITH_OUTPUT
    situation = replace(
        situation,
        is_start=True,
        prompt=task.text,
        closing=request,
        max_bytes=_MAX_INSIGHT_BYTES,
    )
    with peer.home.transaction(durable=False):  # This prompt begins a new session.
        peer.home[ShownInsightStore].forget(situation.conversation)
    selection = select_insights(peer, situation)
    if selection.text:
        record_shown_insights(peer, task, selection.ids)
        record_shown(peer, situation, selection)
        yield selection.text
