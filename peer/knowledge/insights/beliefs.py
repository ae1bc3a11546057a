"""Compute beliefs and trust from a home's stored knowledge.

This module reads only the home. It gathers the evidence for the pure rules in `soma_protocol`
(`knowledge`, `opinion`, `reputation`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cached_property

from peer.home.storage import Home
from peer.home.storage.nodes import KnowledgeNode
from peer.knowledge.reputation.scores import ReputationScorer
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust.governance.remote_members import ForwardedAuthors
from soma_protocol.knowledge import (
    OPINION_EDGES,
    Belief,
    IncomingEdge,
    compute_belief,
)
from soma_protocol.messages import Answer, Insight
from soma_protocol.names import to_short_name
from soma_protocol.records import record, replace
from soma_protocol.reputation import Reputation

RATED_KINDS = (Insight.kind, Answer.kind)
ID_CHARS = 8  # The part of an insight's id that prompts show.
DEFAULT_TRUST = 0.5  # Trust in an unknown peer.
_UNKNOWN = Reputation()

VisibilityFilter = Callable[[Iterable[KnowledgeNode]], list[KnowledgeNode]]


@record
class SearchHit:
    """A knowledge item that matches a search, with the reasons for its rank.

    Attributes:
        relevance: How well it matches. The best match by words has 1.
        reputation: Its author's reputation.
        words: The query's words that it contains.
        outranked_by: The id of an insight with the same words and a clearly better author, if any.
        is_reserved: Whether it is the best match of the team, or of the team and proven authors.
        copies: Further insights with the same text.
    """

    node: KnowledgeNode
    belief: Belief
    topics: tuple[str, ...]
    relevance: float
    reputation: Reputation = _UNKNOWN
    words: tuple[str, ...] = ()
    outranked_by: str | None = None
    is_reserved: bool = False
    copies: tuple[KnowledgeNode, ...] = ()

    @property
    def score(self) -> float:
        """The value by which it is ranked: its relevance times (2 + its author's score)."""
        return self.relevance * self.reputation.rank_factor

    @property
    def nodes(self) -> tuple[KnowledgeNode, ...]:
        """The item and its copies."""
        return (self.node, *self.copies)


class Beliefs:
    """The knowledge stored in one home, as its owner or another reader sees it."""

    def __init__(
        self,
        home: Home,
        address: str,
        now_ms: int,
        visible: VisibilityFilter | None = None,
        *,
        is_owner: bool = False,
    ) -> None:
        """Open the knowledge of a home.

        Args:
            home: The home that stores the items.
            address: The full address of the home's peer.
            now_ms: The peer's wall clock.
            visible: Selects the items that may be returned; None returns all of them. Use
                `peer.knowledge.insights.visibility.filter_visible` for any reader but the owner.
            is_owner: Whether the reader is the owner although `visible` is given.
        """
        self.is_restricted = visible is not None and not is_owner
        self.select_visible: VisibilityFilter = visible or list
        self.home = home
        self.address = address
        self.now_ms = now_ms
        self.evidence = ReputationScorer(home, address)
        self._trust: dict[str, float] = {}
        self._reputations: dict[str, Reputation] = {}

    @cached_property
    def day(self) -> int:
        """The home's age in days."""
        return self.home.state.age_days

    @cached_property
    def forwarded_authors(self) -> ForwardedAuthors:
        """The check for the authors of forwarded items."""
        return ForwardedAuthors(self.home, self.evidence.classifier.roster, self.now_ms)

    def compute_beliefs(
        self, nodes: Iterable[KnowledgeNode], *, credible_only: bool = False
    ) -> dict[str, Belief]:
        """Compute the belief in each insight from the opinions on it, keyed by insight id.

        Args:
            nodes: The insights.
            credible_only: Whether to ignore the opinions of untrusted and discredited peers and
                of compromised keys, as every decision about an agent's prompt must.
        """
        insights = list(nodes)
        if not insights:
            return {}
        edges_by_id = self.home.nodes.get_incoming_links(
            [node.id for node in insights], OPINION_EDGES
        )
        opinion_ids = {edge.id for edges in edges_by_id.values() for edge in edges}
        bridges_by_id = self.home.nodes.get_bridges(opinion_ids.union(node.id for node in insights))
        unknown_key_ids = self.home[KnowledgeStore].filter_signed_with_new_key(bridges_by_id)
        keys = self.home.nodes.get_signing_keys(opinion_ids) if credible_only else {}
        beliefs = {}
        for node in insights:
            edges = edges_by_id.get(node.id, [])
            if credible_only:
                edges = [
                    edge
                    for edge in edges
                    if edge.author == node.author
                    or self.evidence.is_credible_signer(edge.author, keys.get(edge.id))
                ]
            trust: Callable[[str], float] = self.get_trust
            if bridges_by_id:
                edges, trust = self._weigh_remote_opinions(
                    node, edges, bridges_by_id, unknown_key_ids
                )
            beliefs[node.id] = compute_belief(node.item, edges, trust, self.now_ms)
        for item_id in self.home.nodes.filter_stale_copies(beliefs):
            if beliefs[item_id].state != "retracted":
                beliefs[item_id] = replace(beliefs[item_id], state="superseded")
        return beliefs

    def _weigh_remote_opinions(
        self,
        insight: KnowledgeNode,
        edges: list[IncomingEdge],
        bridges_by_id: dict[str, list[str]],
        unknown_key_ids: set[str],
    ) -> tuple[list[IncomingEdge], Callable[[str], float]]:
        """Return the opinions on an insight that count, and a trust function for their authors.

        Of the opinions that one bridge forwarded, only the most trusted one on each side counts, so
        a large cluster has no more influence than its number of bridges (LINK-6). A forwarded item
        is trusted no more than its bridge, and an author with a new key no more than an unknown
        peer (LINK-20).
        """

        def get_capped_trust(author: str, item_id: str) -> float:
            bridges = bridges_by_id.get(item_id)
            trust = self.get_trust(author)
            if item_id in unknown_key_ids:
                trust = min(trust, DEFAULT_TRUST)
            return min(trust, max(map(self.get_trust, bridges))) if bridges else trust

        trust_by_author = {insight.author: get_capped_trust(insight.author, insight.id)}
        counted = {(bridge, "supports") for bridge in bridges_by_id.get(insight.id, ())}
        counted_edges = []
        for edge in sorted(
            edges, key=lambda edge: (-get_capped_trust(edge.author, edge.id), edge.id)
        ):
            bridges = bridges_by_id.get(edge.id)
            if bridges and edge.author != insight.author:
                side = "supports" if edge.link == "supports" else "refutes"
                if (bridges[0], side) in counted:
                    continue
                counted.add((bridges[0], side))
                trust_by_author[edge.author] = get_capped_trust(edge.author, edge.id)
            counted_edges.append(edge)
        return counted_edges, lambda author: trust_by_author.get(author, self.get_trust(author))

    def get_trust(self, author: str) -> float:
        """Return the weight of a peer's word, from 0 to 1, which no other peer can raise."""
        if author == self.address:
            return 1.0
        if author not in self._trust:
            self._trust[author] = self.evidence.get_first_hand_reputation(author).expectation
        return self._trust[author]

    def get_reputation(self, author: str) -> Reputation:
        """Return the reputation by which a peer's items are ranked."""
        if author not in self._reputations:
            self._reputations[author] = self.evidence.get_reputation(author)
        return self._reputations[author]


def label_author(beliefs: Beliefs, item: KnowledgeNode | IncomingEdge) -> str:
    """Return the name to show for an item's author, with a mark if it is unverified (LINK-20)."""
    name = shorten_address(beliefs, item.author)
    name = beliefs.forwarded_authors.label_author(item.id, name) if "@" in name else name
    return item.format_author(name) if isinstance(item, KnowledgeNode) else name


def shorten_address(beliefs: Beliefs, address: str) -> str:
    """Return a peer's short name if it is in the local cluster, or else its full address."""
    return to_short_name(address, beliefs.address.partition("@")[2])
