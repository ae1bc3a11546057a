"""Add warnings to the selected insights."""

from __future__ import annotations

from peer.extensions.memory.selection.situation import PromptEntry, Situation
from peer.extensions.memory.staleness import FileHistory
from peer.kernel.base.local_peer import LocalPeer
from peer.knowledge.insights.curation.caveats import append_caveats, list_caveats
from peer.knowledge.insights.curation.similar import SimilaritySearch
from soma_protocol.records import replace


class Annotator:
    """Checks the entries of one selection for removed paths and conflicts."""

    def __init__(self, peer: LocalPeer, situation: Situation) -> None:
        self._search = SimilaritySearch(peer, situation.scope, situation.readers)
        self._history = situation.history
        if situation.root and not situation.is_task:
            self._history = FileHistory(situation.root, repository=situation.scope.repository)

    def add_caveats(self, entry: PromptEntry) -> PromptEntry:
        """Return an entry with its warnings, also about insights that are not selected."""
        node = entry.insight.node
        others = self._search.list_conflicting(node)
        unreviewed_ids = {other.id for other in others if not other.is_approved}
        nodes = {other.id: other.node for other in others}
        caveats = list_caveats(node, self._history, nodes.values(), unreviewed_ids)
        return replace(entry, text=append_caveats(entry.text, node.id, caveats), caveats=caveats)
