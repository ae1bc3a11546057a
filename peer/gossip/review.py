"""The few claims whose judgement tells most: what is disputed, and of whom least is known."""

from __future__ import annotations

from peer.core.context import Context
from peer.gossip.link import open_linked_identity
from peer.governance.authorization import get_authorization
from peer.knowledge.beliefs import CLAIM_KINDS, Beliefs
from peer.storage.knowledge import KnowledgeNode
from soma_protocol.relay import review_sort_key

MAX_REVIEW_CLAIMS = 3


def select_claims_to_review(
    peer: Context, max_claims: int = MAX_REVIEW_CLAIMS
) -> list[KnowledgeNode]:
    """Claims of my cluster that I shall carry soon, and on which I have said nothing.

    Who carries vouches, so its word decides what other clusters hear.
    """
    waiting: set[str] = set()
    for cluster in get_authorization(peer).linked_clusters:
        with open_linked_identity(peer, cluster) as other:
            crossings = other.home.relays.list_pending() if other else []
            waiting |= {one.id for source, one in crossings if source == peer.identity.cluster}
    nodes = peer.home.knowledge.get_many(waiting)
    said = peer.home.knowledge.get_incoming_links(list(nodes))
    open_ = [
        node
        for node in nodes.values()
        if node.kind in CLAIM_KINDS
        and node.author != peer.address
        and not any(one.author == peer.address for one in said.get(node.id, ()))
    ]
    known = Beliefs(peer.home, peer.address, peer.clock.wall_ms())

    def order(node: KnowledgeNode) -> tuple[int, float, int]:
        disputes = [
            known.get_trust(one.author) for one in said.get(node.id, ()) if one.link == "refutes"
        ]
        return *review_sort_key(
            disputes, known.evidence.get_author_reputation(node.author)
        ), -node.row_id

    return sorted(open_, key=order)[:max_claims]
