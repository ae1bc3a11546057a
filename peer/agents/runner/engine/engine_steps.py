"""Turn an engine's events into the steps that its owner's chat shows."""

from __future__ import annotations

from peer.agents.runner.context import RunningTurn
from peer.engines.interface.command import CommandEngine
from peer.engines.interface.engine import Engine, EngineEvent
from peer.engines.interface.transcript import TranscriptEntry


class EngineSteps:
    """The steps of one engine. A text waits for the next step, because it may be the answer."""

    def __init__(self, turn: RunningTurn, engine: Engine) -> None:
        self._turn = turn
        self._engine = engine
        self._text = ""
        self._open_call_ids: set[str] = set()  # A program may report a call again when it ends.

    def add_event(self, event: EngineEvent) -> None:
        """Add an event's texts, tool calls and errors to the turn's steps."""
        steps = self._turn.steps
        steps.draft = event.draft
        if isinstance(self._engine, CommandEngine):
            steps.add("output", event.text)
            return
        if event.error:
            steps.add("error", event.error)
            return
        if event.answer and not event.text:
            self._text = ""
        for entry in event.transcript or (TranscriptEntry("message", event.text),):
            if entry.kind == "message" and entry.text:
                self._replace_text(entry.text)
            elif entry.kind == "call" and entry.call_id not in self._open_call_ids:
                self._open_call_ids.add(entry.call_id)
                self._replace_text("")
                name = self._engine.find_peer_tool(entry.tool) or entry.tool
                steps.add("tool", f"{name} {entry.text}")
            elif entry.kind in ("result", "error"):
                self._open_call_ids.discard(entry.call_id)
                if entry.kind == "error":
                    steps.add("error", entry.text)

    def _replace_text(self, text: str) -> None:
        self._turn.steps.add("text", self._text)
        self._text = text
