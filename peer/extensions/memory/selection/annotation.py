"""Add warnings to the selected insights."""

from __future__ import annotations

from peer.extensions.memory.selection.situation import PromptEntry, Situation
from peer.extensions.memory.staleness import FileHistory
from peer.knowledge.insights.curation.caveats import append_caveats, list_caveats
from soma_protocol.records import replace


class Annotator:
    """Checks the entries of one selection for removed paths."""

    def __init__(self, situation: Situation) -> None:
        self._history = situation.history
        if situation.root and not situation.is_task:
            self._history = FileHistory(situation.root, repository=situation.scope.repository)

    def add_caveats(self, entry: PromptEntry) -> PromptEntry:
        """Return an entry with its warnings."""
        node = entry.insight.node
        caveats = list_caveats(node, self._history)
        return replace(entry, text=append_caveats(entry.text, node.id, caveats))
