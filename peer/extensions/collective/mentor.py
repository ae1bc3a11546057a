"""Choose a new agent's mentor, and compile that mentor's digest (MENTOR-1).

Both come from the insights that the newcomer has received, so the mentor need not be awake.
"""

from __future__ import annotations

from collections import defaultdict

from peer.agents.definition.config import load_agent_config
from peer.home.local_peer import LocalPeer
from peer.home.text import Row, one_line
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
    """Return the `mentor`'s name and its best `insights`, each with `id`, `text` and `age_s`.

    The mentor is the teammate with the most insights, weighted by their support and by its
    reputation. The result is None if no teammate has shared an insight that may be shown.
    """
    peer.home[KnowledgeIndex].update(peer.progress)
    scorer = ReputationScorer(peer.home, peer.address)
    reads_linked = load_agent_config(peer.home).reads_linked_insights
    by_author: dict[str, list[RelevantInsight]] = defaultdict(list)
    for insight in list_best_supported_insights(peer, build_scope(peer, None), _MAX_CANDIDATES):
        node = insight.node
        is_from_team = node.author != peer.address and all(
            map(scorer.is_credible, list_writers(node))
        )
        if has_linked_input(node) and not reads_linked:
            continue
        # An insight with a proposed correction may only be shown together with it.
        if is_from_team and insight.belief.state == "current" and not insight.correction:
            by_author[node.author].append(insight)

    def rank_author(author: str) -> float:
        weight = sum(1 + insight.support for insight in by_author[author][:MAX_INSIGHTS])
        return weight * scorer.get_reputation(author).expectation

    mentor = max(sorted(by_author), key=rank_author, default=None)
    if mentor is None:
        return None
    rows = []
    free_bytes = MAX_DIGEST_BYTES
    for insight in by_author[mentor][:MAX_INSIGHTS]:
        text = one_line(insight.node.text, _MAX_INSIGHT_CHARS)
        if len(text.encode()) <= free_bytes:
            free_bytes -= len(text.encode())
            age_s = insight.node.compute_age_s(peer.clock.wall_ms())
            rows.append({"id": insight.node.id, "text": text, "age_s": age_s})
    return {"mentor": peer.short_name(mentor), "insights": rows}
