"""Decide which insights may reach an agent that did not ask for them (TRUST-1).

`filter_trustworthy` is the only such check. The rules, in order:

1. A trusted peer wrote the insight, or the person behind a trusted peer endorsed it. An agent's
   feedback never qualifies an insight, so an agent cannot be talked into granting trust. A lesson
   counts as written by its author and by each of its contributors, of which none may be
   discredited (LESSON-4).
2. Its author is verified: the signing key is in the roster of the author's cluster, and is not
   compromised. The author is not muted.
3. Its author is not discredited (`soma_protocol.reputation.is_discredited`).
4. The local peer, or its agent, has not disputed it.
5. No more trusted peers dispute it than stand behind it. The author, or else the endorser, is one
   of those, so no single peer can suppress an insight for the others.

Each peer's newest opinion counts. The opinions of discredited peers do not count.
The prompt hook imports this module, so it must stay light.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from peer.core.local_peer import LocalPeer
from peer.governance.muting import is_muted
from peer.governance.remote_members import ForwardedAuthors
from peer.governance.trusted_peers import (
    is_asked_for_untrusted_peer,
)
from peer.reputation.scores import ReputationScorer
from peer.storage.knowledge.graph import KnowledgeNode, OpinionRecord
from soma_protocol import canonical


def filter_trustworthy(peer: LocalPeer, nodes: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
    """Return the insights that may be put into an agent's prompt, in their original order.

    Visibility, scope and validity are separate checks.
    """
    insights = list(nodes)
    if not insights:
        return []
    scorer = ReputationScorer(peer.home, peer.address)
    insight_ids = [insight.id for insight in insights]
    opinions_by_id: dict[str, dict[str, OpinionRecord]] = defaultdict(dict)
    for opinion in scorer.filter_credible(peer.home.knowledge.list_opinions_on(insight_ids)):
        opinions_by_id[opinion.target][opinion.witness] = opinion
    keys = peer.home.knowledge.get_signing_keys(insight_ids)
    forwarded_keys = peer.home.knowledge.get_forwarded_keys(insight_ids)
    circle = scorer.circle
    remote_authors = ForwardedAuthors(peer.home, circle.roster, peer.clock.wall_ms())
    rejected_authors = {
        author
        for author in {insight.author for insight in insights}
        if is_muted(peer.home, author) or scorer.is_discredited(author)
    }

    def is_trustworthy(insight: KnowledgeNode) -> bool:
        opinions = opinions_by_id[insight.id]
        if peer.address in opinions and not opinions[peer.address].is_positive:
            return False
        endorsements = [opinion for opinion in opinions.values() if opinion.is_positive]
        is_author_trusted = all(map(scorer.is_credible, list_writers(insight)))
        if not is_author_trusted and all(opinion.is_feedback for opinion in endorsements):
            return False
        if len(opinions) - len(endorsements) > len(endorsements) + is_author_trusted:
            return False
        if insight.id in forwarded_keys:
            is_verified = not remote_authors.is_unverified(insight.id, insight.author)
        else:
            is_verified = circle.is_valid_signer(insight.author, keys.get(insight.id))
        return is_verified and insight.author not in rejected_authors

    return [insight for insight in insights if is_trustworthy(insight)]


def filter_for_agent(peer: LocalPeer, nodes: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
    """Return the items that an agent's search may find, in their original order (SESS-7).

    These are the trustworthy ones, and all that trusted peers wrote, even if they are disputed.
    """
    items = list(nodes)
    circle = ReputationScorer(peer.home, peer.address).circle
    others = [node for node in items if not all(map(circle.trusts, list_writers(node)))]
    hidden = {node.id for node in others} - {node.id for node in filter_trustworthy(peer, others)}
    return [
        node
        for node in items
        if node.id not in hidden
        if node.kind != "question" or not is_asked_for_untrusted_peer(peer, node.id)
    ]


def list_writers(insight: KnowledgeNode) -> list[str]:
    """Return an insight's author, and the peers that could have dictated it to its agent."""
    body = canonical.decode(insight.data).get("body", {}) if insight.kind == "insight" else {}
    return [insight.author, *(body.get("contributors") or ())]
