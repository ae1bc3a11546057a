"""Select the claims that a bridge's owner should review before they are gossiped."""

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
    """Return the soon-to-be-forwarded claims that this bridge has not endorsed or disputed.

    A bridge vouches for the claims that it forwards, so its opinion decides what other clusters
    receive. Disputed claims and those by little-known authors come first.
    """
    pending_ids: set[str] = set()
    for cluster in get_authorization(peer).linked_clusters:
        with open_linked_identity(peer, cluster) as remote:
            pending_forwards = remote.home.relays.list_pending() if remote else []
            pending_ids |= {
                pending.id
                for source, pending in pending_forwards
                if source == peer.identity.cluster
            }
    nodes = peer.home.knowledge.get_many(pending_ids)
    edges_by_id = peer.home.knowledge.get_incoming_links(list(nodes))
    unreviewed = [
        node
        for node in nodes.values()
        if node.kind in CLAIM_KINDS
        and node.author != peer.address
        and not any(edge.author == peer.address for edge in edges_by_id.get(node.id, ()))
    ]
    beliefs = Beliefs(peer.home, peer.address, peer.clock.wall_ms())

    def sort_key(node: KnowledgeNode) -> tuple[int, float, int]:
        disputes = [
            beliefs.get_trust(edge.author)
            for edge in edges_by_id.get(node.id, ())
            if edge.link == "refutes"
        ]
        reputation = beliefs.evidence.get_author_reputation(node.author)
        return *review_sort_key(disputes, reputation), -node.row_id

    return sorted(unreviewed, key=sort_key)[:max_claims]
