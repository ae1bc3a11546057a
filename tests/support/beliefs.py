"""Rank insights by the belief in them alone, without a search."""

from __future__ import annotations

from collections.abc import Sequence

from peer.knowledge.insights.beliefs import Beliefs, SearchHit
from tests.support import homes


def rank_by_belief(beliefs: Beliefs, topics: Sequence[str]) -> list[SearchHit]:
    """Return the insights on any of the topics: current ones first, then the best supported."""
    stored = {
        node.id: node
        for topic in topics
        for node in homes.list_nodes_on_topic(beliefs.home, topic, 500)
    }
    nodes = beliefs.select_visible([*stored.values()])
    by_id = beliefs.compute_beliefs(nodes)
    hits = [SearchHit(node, by_id[node.id], (), 0) for node in nodes]
    return sorted(hits, key=lambda hit: (*hit.belief.rank, -hit.node.at, hit.node.id))
