"""Record an engine's own tool calls in the turn's journal, for the attempts that follow."""

from __future__ import annotations

from peer.agents.journal.store import JournalStore
from peer.agents.runner.context import RunningTurn
from peer.engines.interface.engine import Engine
from peer.engines.interface.transcript import (
    UNFINISHED_CALL,
    TranscriptEntry,
    shorten_text,
)
from peer.home.secrets import SecretDetector

MAX_JOURNAL_CHARS = 2_000
# A secret that the first cut splits lies in the part that the second one leaves out.
_MAX_MASKED_CHARS = 40_000


class ToolJournal:
    """The tool calls of one process. Each is committed as soon as the program reports it."""

    def __init__(self, turn: RunningTurn, engine: Engine) -> None:
        self._turn = turn
        self._engine = engine
        self._secrets = SecretDetector(turn.host, [turn.config.directory])
        self._open_entries: dict[str, int] = {}  # By the engine's ID of the call.

    def add_step(self, step: TranscriptEntry, session: str) -> None:
        """Record the start or the result of a call in a conversation, and ignore other steps."""
        if self._turn.is_restricted:  # The journal is a part of the agent's memory.
            return
        home = self._turn.peer.home
        if step.kind in ("result", "error") and self._turn.gateway is not None:
            self._turn.gateway.record_result(session, step.text)
        if step.kind == "call":
            is_own_tool = self._engine.find_peer_tool(step.tool)  # Those record themselves.
            if step.call_id not in self._open_entries and not is_own_tool:
                text = self._clean_text(f"{step.tool} {step.text}")
                with home.transaction():
                    entry_id = home[JournalStore].add_entry(self._turn.id, "tool_call", text=text)
                self._open_entries[step.call_id] = entry_id
        elif step.kind in ("result", "error") and step.call_id in self._open_entries:
            entry_id = self._open_entries.pop(step.call_id)
            if step.text != UNFINISHED_CALL:
                text = self._clean_text(step.text)
                with home.transaction():
                    home[JournalStore].set_result(
                        entry_id, f"failed: {text}" if step.kind == "error" else text
                    )

    def _clean_text(self, text: str) -> str:
        masked = self._secrets.mask(shorten_text(text.strip(), _MAX_MASKED_CHARS))
        return shorten_text(masked, MAX_JOURNAL_CHARS)
