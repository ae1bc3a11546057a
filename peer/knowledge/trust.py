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

Each peer's newest opinion counts. The opinions of discredited peers do not count, and neither do
agents' opinions of a declared rule, because an agent can be talked into disputing it (INJECT-6).
The prompt hook imports this module, so it must stay light.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence

from peer.core.local_peer import LocalPeer
from peer.governance.muting import is_muted
from peer.governance.remote_members import ForwardedAuthors
from peer.governance.trusted_peers import (
    is_asked_for_untrusted_peer,
)
from peer.reputation.scores import ReputationScorer
from peer.storage.knowledge.graph import KnowledgeNode, OpinionRecord
from soma_protocol import canonical
from soma_protocol.messages import Insight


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
        if opinions and is_declared_rule(insight) and scorer.is_credible(insight.author):
            opinions = {name: entry for name, entry in opinions.items() if not entry.is_feedback}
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


def list_approved_ids(peer: LocalPeer, nodes: Sequence[KnowledgeNode]) -> set[str]:
    """Return the ids of those trustworthy insights that a trusted person stands behind (INJECT-4).

    The person shared, imported or endorsed this very item. Its triggers, its source and the items
    that it supersedes confer nothing.
    """
    scorer = ReputationScorer(peer.home, peer.address)
    authors = set(filter(scorer.is_credible, {node.author for node in nodes}))
    approved = {node.id for node in nodes if node.author in authors and _is_by_person(node)}
    opinions = peer.home.knowledge.list_opinions_on({node.id for node in nodes} - approved)
    newest = {(entry.target, entry.witness): entry for entry in scorer.filter_credible(opinions)}
    return approved | {
        entry.target for entry in newest.values() if entry.is_positive and not entry.is_feedback
    }


def is_declared_rule(node: KnowledgeNode) -> bool:
    """Return whether an insight's author imported it or made it a standing rule in person."""
    body = node.item.body
    if not (isinstance(body, Insight) and _is_by_person(node)):
        return False
    return bool(body.source or (body.triggers and body.triggers.always))


def _is_by_person(node: KnowledgeNode) -> bool:
    head, body = node.item.head, node.item.body
    if not head.is_by_user or not isinstance(body, Insight):
        return False
    return not (body.task or body.contributors or (body.source and body.source.is_agent_memory))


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
