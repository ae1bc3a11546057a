"""Add warnings to the selected insights, and count their uses for the dashboard."""

from __future__ import annotations

from collections.abc import Sequence

from peer.core.local_peer import LocalPeer
from peer.knowledge.curation.caveats import append_caveats, list_caveats
from peer.knowledge.curation.similar import SimilaritySearch
from peer.knowledge.curation.staleness import FileHistory
from peer.knowledge.selection.situation import PromptEntry, Situation
from peer.sessions.repository import to_wire_name
from peer.storage.knowledge.uses import UseRecord
from soma_protocol.records import replace

_COMMIT_CHARS = 8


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


def record_uses(peer: LocalPeer, situation: Situation, entries: Sequence[PromptEntry]) -> None:
    """Count the entries as shown, without the prompt, path or error. Call inside a transaction."""
    host, _, name = (situation.scope.repository or "").rpartition("/")
    uses = [
        UseRecord(
            peer=peer.name,
            insight=entry.insight.id,
            program=situation.program and to_wire_name(situation.program),
            repository=name and to_wire_name(name if host else name[:_COMMIT_CHARS]),
            reason=entry.trigger,
            times=1,
            last_at=peer.clock.wall_ms(),
            is_stale=any(caveat.kind == "stale" for caveat in entry.caveats),
            is_private=situation.is_private or peer.settings.sessions.publish != "yes",
        )
        for entry in entries
    ]
    peer.home.insight_uses.add(peer.name, uses)
