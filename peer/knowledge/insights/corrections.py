"""Relate search results to the insights that replace them, and to those that they replace.

Only an author can supersede its own insight, which then names its *successor* (KNOW-6). Another
peer's replacement is a *proposed correction*. The two are always shown together, and the correction
comes first if it is trustworthy and undisputed (RECALL-8).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from peer.kernel.base.text import JsonModel
from peer.kernel.storage.knowledge.graph import KnowledgeNode
from peer.knowledge.insights import models
from peer.knowledge.insights.beliefs import Beliefs, SearchHit, VisibilityFilter
from peer.trust.governance.muting import filter_unmuted
from soma_protocol.messages import Insight
from soma_protocol.records import record

MAX_RELATED = 3  # The corrections or originals that are shown with one result.
MAX_REVISIONS = 20  # The length of a chain of successors that is followed.


@record
class RelatedInsight(JsonModel):
    """An insight that replaces a search result, or that the result proposes to replace.

    Attributes:
        sender: Its author.
        text: The start of its text, which is untrusted data.
    """

    id: str
    sender: str
    text: str


class Corrections:
    """The successors, corrections and originals of a set of search results."""

    def __init__(
        self, beliefs: Beliefs, hits: Sequence[SearchHit], trustworthy: VisibilityFilter | None
    ) -> None:
        """Look up the replacements.

        Args:
            beliefs: The home's knowledge, as the reader may see it.
            hits: The results.
            trustworthy: Selects the corrections that may come first. None selects none.
        """
        self._beliefs = beliefs
        self._replacements = self._load_replacements(
            [node.id for hit in hits for node in hit.nodes]
        )
        replacements = {node.id: node for nodes in self._replacements.values() for node in nodes}
        belief_by_id = beliefs.compute_beliefs(replacements.values(), credible_only=True)
        current = {key: belief for key, belief in belief_by_id.items() if belief.state == "current"}
        self._current_ids = set(current)
        undisputed = [replacements[key] for key, belief in current.items() if not belief.contested]
        preferred = trustworthy(undisputed) if trustworthy and undisputed else []
        self._preferred_ids = {node.id for node in preferred}

    def list_preferred(self, hits: Iterable[SearchHit]) -> list[KnowledgeNode]:
        """Return the corrections that rank above the results that they correct."""
        return [
            node
            for hit in hits
            for node in self._list_corrections(hit)
            if node.id in self._preferred_ids
        ]

    def reorder(self, hits: Sequence[SearchHit]) -> list[SearchHit]:
        """Move each correction directly above or below its current original."""
        ordered = list(hits)
        hits_by_id = {node.id: hit for hit in hits for node in hit.nodes}
        for original in hits if self._replacements else ():
            for node in self._list_corrections(original):
                correction = hits_by_id.get(node.id, original)
                if correction is original or original.belief.state != "current":
                    continue
                is_preferred = node.id in self._preferred_ids
                if is_preferred and ordered.index(correction) < ordered.index(original):
                    continue
                ordered.remove(correction)
                ordered.insert(ordered.index(original) + (not is_preferred), correction)
        return ordered

    def describe_corrections(self, hit: SearchHit) -> tuple[RelatedInsight, ...]:
        """Return other peers' current replacements of a result, the preferred ones first."""
        return tuple(map(self._describe, self._list_corrections(hit)))

    def describe_originals(self, hit: SearchHit) -> tuple[RelatedInsight, ...]:
        """Return the other peers' insights that a result proposes to replace."""
        body = hit.node.item.body
        if not isinstance(body, Insight) or not body.supersedes:
            return ()
        originals = [node for node in self._load(body.supersedes) if node.author != hit.node.author]
        return tuple(map(self._describe, originals[:MAX_RELATED]))

    def describe_successor(self, hit: SearchHit) -> RelatedInsight | None:
        """Return the author's latest replacement of a result, if there is one."""
        latest = hit.node
        replacements = self._replacements
        for _ in range(MAX_REVISIONS):
            own = [node for node in replacements.get(latest.id, ()) if node.author == latest.author]
            if not own:
                break
            latest = own[0]
            replacements = self._load_replacements([latest.id])
        return None if latest is hit.node else self._describe(latest)

    def _list_corrections(self, hit: SearchHit) -> list[KnowledgeNode]:
        own_ids = {node.id for node in hit.nodes}
        corrections = {
            node.id: node
            for item_id in sorted(own_ids)
            for node in self._replacements.get(item_id, ())
            if node.id in self._current_ids and node.id not in own_ids
            if hit.belief.state != "superseded" or node.author != hit.node.author
        }
        ordered = sorted(corrections.values(), key=lambda node: node.id not in self._preferred_ids)
        return ordered[:MAX_RELATED]

    def _load_replacements(self, ids: Collection[str]) -> dict[str, list[KnowledgeNode]]:
        """Return the visible insights that supersede each item, newest first, by id."""
        edges_by_id = self._beliefs.home.knowledge.get_incoming_links(ids, ("supersedes",))
        nodes = self._load({edge.id for edges in edges_by_id.values() for edge in edges})
        sources_by_id = {key: {edge.id for edge in edges} for key, edges in edges_by_id.items()}
        return {
            item_id: [node for node in nodes if node.id in source_ids]
            for item_id, source_ids in sources_by_id.items()
        }

    def _load(self, ids: Collection[str]) -> list[KnowledgeNode]:
        """Return the visible and unmuted insights with these ids, newest first."""
        if not ids:
            return []
        home = self._beliefs.home
        nodes = [
            node for node in home.knowledge.get_many(ids).values() if node.kind == Insight.kind
        ]
        nodes.sort(key=lambda node: (-node.at, node.id))
        return self._beliefs.select_visible(filter_unmuted(home, nodes))

    def _describe(self, node: KnowledgeNode) -> RelatedInsight:
        sender = models.label_author(self._beliefs, node)
        return RelatedInsight(node.id, sender, models.summarize_item(node))
