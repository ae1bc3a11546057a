"""Choose a new agent's mentor, and compile that mentor's digest (MENTOR-1).

Both come from the insights that the newcomer has received, so the mentor need not be awake.
"""

from __future__ import annotations

from collections import defaultdict

from peer.agents.definition.config import load_agent_config
from peer.home.local_peer import LocalPeer
from peer.home.text import Row, one_line
from peer.knowledge.insights.curation.caveats import append_objections
from peer.knowledge.insights.disputes import Disputes
from peer.knowledge.insights.relevance import (
    RelevantInsight,
    build_scope,
    list_best_supported_insights,
)
from peer.knowledge.insights.trust import has_linked_input
from peer.knowledge.reputation.scores import ReputationScorer
from peer.knowledge.storage.index import KnowledgeIndex
from peer.trust.policy import list_writers

MAX_INSIGHTS = 8  # Further insights do not improve a teammate's rank, because publishing is cheap.
MAX_DIGEST_BYTES = 1_600
_MAX_INSIGHT_CHARS = 300
_MAX_CANDIDATES = 200


def build_digest(peer: LocalPeer) -> Row | None:
    """Return the `mentor`'s name and its best `insights`, as rows of `DigestInsight`.

    The mentor is the teammate with the most insights, weighted by their support and by its
    reputation. The result is None if no teammate has shared an insight that may be shown.
    """
    peer.home[KnowledgeIndex].update(peer.progress)
    scorer = ReputationScorer(peer.home, peer.address)
    reads_linked = load_agent_config(peer.home).reads_linked_insights
    by_author: dict[str, list[RelevantInsight]] = defaultdict(list)
    for match in list_best_supported_insights(peer, build_scope(peer, None), _MAX_CANDIDATES):
        insight = match.correction or match
        node = insight.node
        is_from_team = node.author != peer.address and all(
            map(scorer.is_credible, list_writers(node))
        )
        if has_linked_input(node) and not reads_linked:
            continue
        if is_from_team and insight not in by_author.get(node.author, ()):
            by_author[node.author].append(insight)

    def rank_author(author: str) -> float:
        weight = sum(1 + insight.support for insight in by_author[author][:MAX_INSIGHTS])
        return weight * scorer.get_reputation(author).expectation

    mentor = max(sorted(by_author), key=rank_author, default=None)
    if mentor is None:
        return None
    rows = []
    disputes = Disputes(peer)
    free_bytes = MAX_DIGEST_BYTES
    for insight in by_author[mentor][:MAX_INSIGHTS]:
        text = one_line(insight.node.text, _MAX_INSIGHT_CHARS)
        objections = disputes.list_objections(insight.node, insight.ids)
        size = len(append_objections(text, objections).encode())
        if size <= free_bytes:
            free_bytes -= size
            age_s = insight.node.compute_age_s(peer.clock.wall_ms())
            row = {"id": insight.id, "text": text, "at_ms": insight.node.at, "age_s": age_s}
            rows.append(row | {"objections": objections} if objections else row)
    return {"mentor": peer.short_name(mentor), "insights": rows}
