"""Select the few current insights that match a text best, for briefings and bridges.

The order is that of every search (`peer.knowledge.insights.ranking`). A selection differs from a
search only in its limits: it omits weak and outranked matches (RECALL-101).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.knowledge.hooks import Similarity
from peer.knowledge.insights import ranking, relevance
from peer.knowledge.insights.beliefs import Beliefs, SearchHit, VisibilityFilter
from peer.knowledge.insights.trust import filter_linked, filter_trustworthy
from peer.knowledge.insights.visibility import filter_visible
from soma_protocol.relay import OFFER_TOPIC
from soma_protocol.words import split_query, split_words

MAX_MATCHES = 3
_CANDIDATES_PER_MATCH = 4  # Some turn out to be copies or outranked.


def rank_insights(
    peer: LocalPeer,
    text: str,
    *,
    keep: VisibilityFilter | None = None,
    limit: int = MAX_MATCHES,
    similarity: Similarity | None = None,
) -> list[SearchHit]:
    """Return the current insights that match a text best, best first.

    Args:
        peer: The peer whose knowledge and scores are used.
        text: A question or message of any length.
        keep: Selects the eligible insights, before any limit applies. It must check visibility and
            trust. By default, they are those that the peer's own turns may read.
        limit: The maximum number of results.
        similarity: The search by meaning, which adds matches to those by words.
    """
    hits = InsightSearch(peer, keep, similarity).rank(text, limit)
    return ranking.protect_reserved(select_matches(hits, limit))[:limit]


def rank_offers(peer: LocalPeer, text: str, keep: VisibilityFilter | None) -> list[KnowledgeNode]:
    """Return the offers to answer whose roles match a text, best first. See `rank_insights`."""
    if not peer.home.nodes.has_topic(OFFER_TOPIC):
        return []
    hits = InsightSearch(peer, keep).rank(text, topic=OFFER_TOPIC)
    return [node for hit in hits for node in hit.nodes]


def select_matches(hits: Sequence[SearchHit], limit: int = MAX_MATCHES) -> list[SearchHit]:
    """Return up to `limit` close matches that are not outranked, and the reserved ones."""
    hits = [hit for hit in hits if not hit.outranked_by]
    floor = ranking.MIN_SHARE_OF_BEST * max((hit.score for hit in hits), default=0)
    best_ids = [hit.node.id for hit in hits if hit.score >= floor][:limit]
    return [hit for hit in hits if hit.is_reserved or hit.node.id in best_ids]


class InsightSearch:
    """Ranks the current insights of one state of a home. See `rank_insights` for the arguments.

    Attributes:
        beliefs: The view that has only the eligible insights.
        scope: The peer's squads.
    """

    def __init__(
        self,
        peer: LocalPeer,
        keep: VisibilityFilter | None = None,
        similarity: Similarity | None = None,
    ) -> None:
        self._peer = peer
        self._similarity = similarity
        self._keep = keep or self._keep_readable
        self._is_eligible: dict[str, bool] = {}
        self.scope = relevance.build_scope(peer, None)
        self.beliefs = Beliefs(peer.home, peer.address, peer.clock.wall_ms(), self._keep_eligible)

    def rank(
        self, text: str, limit: int = MAX_MATCHES, topic: str | None = None
    ) -> list[SearchHit]:
        """Return enough ranked matches of a text for `select_matches` to choose `limit` of them."""
        text = relevance.shorten_query(text)
        if not split_words(text):
            return []
        node_filter = relevance.build_current_filter(self._peer, self.scope, topic)
        count = limit * _CANDIDATES_PER_MATCH
        with self._peer.home.db.pin_data_version():
            ranked = ranking.Ranking(self.beliefs, split_query(text), node_filter, count)
            if self._similarity is None:
                return ranked.list_hits()
        cosines = self._similarity.find_insights(text, node_filter, ranked.text_scores)
        with self._peer.home.db.pin_data_version():
            return ranked.list_hits(ranked.select_similar(cosines, count))

    def _keep_eligible(self, nodes: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
        nodes = list(nodes)
        if unchecked := [node for node in nodes if node.id not in self._is_eligible]:
            beliefs = self.beliefs.compute_beliefs(self._keep(unchecked), credible_only=True)
            for node in unchecked:
                belief = beliefs.get(node.id)
                self._is_eligible[node.id] = belief is not None and belief.state == "current"
        return [node for node in nodes if self._is_eligible[node.id]]

    def _keep_readable(self, nodes: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
        peer = self._peer
        scorer = self.beliefs.evidence
        visible = filter_visible(peer, (), nodes)
        admitted = filter_trustworthy(peer, visible, scorer=scorer)
        admitted += filter_linked(peer, visible, scorer)
        if len(admitted) == len(visible):
            return admitted
        return relevance.drop_disputed_texts(peer, admitted, visible)
