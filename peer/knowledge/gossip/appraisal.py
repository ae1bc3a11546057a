"""Gather a bridge's evidence about an insight, for the rules in `soma_protocol.relay`."""

from __future__ import annotations

from collections import defaultdict

from peer.home.local_peer import LocalPeer
from peer.home.storage.knowledge.graph import KnowledgeNode
from peer.knowledge.insights.beliefs import Beliefs
from peer.trust.governance.authorization import get_authorization
from soma_protocol.knowledge import IncomingEdge
from soma_protocol.messages import Insight
from soma_protocol.relay import (
    NO_SUPPORT,
    Support,
    compute_support,
    is_held,
)

_OPPOSING_EDGES = ("refutes", "supersedes")


class Appraiser:
    """Judges insights as the bridge's identity in their source cluster sees them, for one tick."""

    def __init__(self, peer: LocalPeer) -> None:
        self._knowledge = peer.home.knowledge
        self._beliefs = Beliefs(peer.home, peer.address, peer.clock.wall_ms())
        stewards = map(peer.full_address, get_authorization(peer).mailboxes)
        self._address = peer.address
        self._stewards = set(stewards)

    def should_hold(
        self, insight: KnowledgeNode, edges: list[IncomingEdge], bridges: list[str]
    ) -> bool:
        """Return whether an insight's disputes or its author's reputation keep it from crossing.

        Args:
            insight: The insight.
            edges: The opinions on it.
            bridges: The bridges that brought it from a third cluster, if any.
        """
        author = insight.author
        evidence = self._beliefs.evidence
        expectation = evidence.get_author_reputation(author).expectation
        if bridges:
            best = max(evidence.get_author_reputation(bridge).expectation for bridge in bridges)
            expectation = min(expectation, best)
        overall = min(
            self._beliefs.get_reputation(author).expectation,
            evidence.get_reputation(author).expectation,
        )
        disputes = [edge for edge in edges if edge.link in _OPPOSING_EDGES]
        # Agents make mistakes, so one agent's dispute only accompanies the insight.
        is_doubted = len(disputes) > 1 or any(map(self._is_deliberate, disputes))
        support = self.measure_support(author, edges) if is_doubted else NO_SUPPORT
        return is_held(expectation, overall, self.get_trust(author, insight.id), support)

    def _is_deliberate(self, opinion: IncomingEdge) -> bool:
        """Return whether an opinion comes from the bridge or from a person."""
        node = self._knowledge.get(opinion.id)
        return opinion.author == self._address or (node is not None and node.item.head.is_by_user)

    def measure_support(self, author: str, edges: list[IncomingEdge]) -> Support:
        """Weigh other peers' opinions on an author's insight.

        The opinions that one bridge forwarded count once on each side, and no more than that bridge
        (LINK-6). Those with an unverified author do not count.
        """
        opinions = [edge for edge in edges if edge.author != author and edge.link != "retracts"]
        if not opinions:
            return NO_SUPPORT
        bridges = self._knowledge.get_bridges([edge.id for edge in opinions])
        endorsers: dict[str, float] = defaultdict(float)
        disputers: dict[str, float] = defaultdict(float)
        for edge in opinions:
            if self._beliefs.forwarded_authors.is_unverified(edge.id, edge.author):
                continue
            member = next(iter(bridges[edge.id]), edge.author)
            trust = min(self.get_trust(member, edge.id), self.get_trust(edge.author, edge.id))
            side = disputers if edge.link in _OPPOSING_EDGES else endorsers
            side[member] = max(side[member], trust)
        return compute_support(endorsers.values(), disputers.values())

    def get_trust(self, address: str, item_id: str) -> float:
        """Return the trust in the peer that wrote or forwarded an item, from 0 to 1."""
        return 1.0 if self._is_fully_trusted(address, item_id) else self._beliefs.get_trust(address)

    def _is_fully_trusted(self, address: str, item_id: str) -> bool:
        """Return whether an item comes from the bridge, or from a steward in person."""
        node = self._knowledge.get(item_id) if address in self._stewards else None
        return address == self._address or (node is not None and node.item.head.is_by_user)


def is_outdated(node: KnowledgeNode, edges: list[IncomingEdge], now_ms: int) -> bool:
    """Return whether an item has expired, or one of its edges shows that its author revised it."""
    item = node.item
    valid_until = item.body.valid_until if isinstance(item.body, Insight) else None
    return any(
        end is not None and end <= now_ms for end in (valid_until, item.head.expires)
    ) or any(edge.link == "supersedes" and edge.author == node.author for edge in edges)
