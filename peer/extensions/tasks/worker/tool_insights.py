"""Show a task's agent the insights about the files and errors that it meets (TRIGGER-4).

A confined agent runs no hook command, because that would need the home. A `HookedEngine` instead
reports each tool call to the worker, and waits for the reply. For any other engine, the worker
follows the transcript, and adds one turn if an unseen insight concerns a file that the agent has
changed, or a command that has not succeeded since it failed.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress

from peer.extensions.engines.base.transcript import TranscriptEntry
from peer.extensions.engines.json_fields import Json, read_object, read_text
from peer.extensions.memory.selection.selector import record_shown, select_insights
from peer.extensions.memory.triggers.errors import shorten_output
from peer.extensions.memory.triggers.tool_calls import list_named_paths, read_outcome
from peer.extensions.tasks.learning.feedback import record_shown_insights
from peer.extensions.tasks.worker.attempt import Attempt
from peer.extensions.tasks.worker.prompt import build_task_situation
from soma_protocol.errors import HomeError
from soma_protocol.records import replace

MAX_TRACKED_PATHS = 2_000
MAX_TRACKED_FAILURES = 10
_FOLLOW_UP = (
    "These insights concern files that you changed or errors that you met. Correct your work if"
    " they call for it. In any case, give your complete result again."
)


class TaskInsights:
    """The source of insights during one run of an agent.

    Attributes:
        is_enabled: Whether the task's agent may be shown any.
    """

    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt
        self._root = os.path.realpath(attempt.workdir)
        self._started_ms = attempt.peer.clock.wall_ms()
        self.is_enabled = self._may_follow_up = build_task_situation(attempt) is not None
        self._open_calls: dict[str, str] = {}
        self._failures: dict[str, str] = {}
        self._paths: set[str] = set()

    def answer_hook(self, payload: Json) -> str:
        """Return the insights for a finished tool call, given in the form of a hook's input."""
        self._may_follow_up = False
        arguments = read_object(payload.get("tool_input"))
        event = read_text(payload.get("hook_event_name"))
        outcome = read_outcome(event, payload, arguments, payload.get("tool_response"))
        directory = payload.get("cwd") or self._root
        paths = self._make_relative(
            list_named_paths(payload.get("tool_name"), arguments, directory)
        )
        return self._take(paths, outcome.error, read_text(payload.get("agent_id")))

    def track(self, entries: Iterable[TranscriptEntry]) -> None:
        """Remember the paths and the failures in new steps of the transcript."""
        for entry in entries if self._may_follow_up else ():
            if entry.kind == "call":
                self._open_calls[entry.call_id] = entry.text
            elif entry.kind in ("result", "error"):
                call = self._open_calls.pop(entry.call_id, "")
                self._failures.pop(call, None)
                # Some programs report a command as successful whatever its exit code.
                outcome = read_outcome(
                    "", {}, {"command": call.partition("command: ")[2]}, entry.text
                )
                if entry.kind == "error" or outcome.has_failed:
                    self._failures[call] = shorten_output(entry.text)
                    self._failures = dict(list(self._failures.items())[-MAX_TRACKED_FAILURES:])
                if len(self._paths) < MAX_TRACKED_PATHS:
                    self._paths.update(list_named_paths("", {"command": call}, self._root))

    def take_follow_up(self) -> str:
        """Return the prompt of a further turn, or "" if none is needed. A run has at most one."""
        if not self._may_follow_up:
            return ""
        self._may_follow_up = False
        changed = self._make_relative(filter(self._is_changed, sorted(self._paths)))
        text = self._take(changed, "\n".join(self._failures.values()))
        return text and f"{_FOLLOW_UP}\n\n{text}"

    def _is_changed(self, path: str) -> bool:
        with suppress(OSError):
            return not os.path.isdir(path) and os.lstat(path).st_mtime * 1000 >= self._started_ms
        return False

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
