"""Select the insights that a bridge's owner should review."""

from __future__ import annotations

from peer.core.local_peer import LocalPeer
from peer.gossip.link import open_linked_identity
from peer.governance.authorization import get_authorization
from peer.knowledge.beliefs import RATED_KINDS, Beliefs
from peer.storage.knowledge.graph import KnowledgeNode
from soma_protocol.relay import cluster_of, review_sort_key

MAX_REVIEW_INSIGHTS = 3


def select_insights_to_review(
    peer: LocalPeer, max_insights: int = MAX_REVIEW_INSIGHTS
) -> list[KnowledgeNode]:
    """Return the insights that this bridge forwards and has not endorsed or disputed.

    A bridge vouches for the insights that it forwards, so its opinion decides what other clusters
    receive. Disputed insights and those by little-known authors come first.

    Insights from third clusters cross without delay, so they stay on the list until the end of the
    next day. The bridge would otherwise never learn which upstream bridges pass on false insights.
    """
    local = peer.identity.cluster
    pending_ids: set[str] = set()
    passed_ids: set[str] = set()
    for cluster in get_authorization(peer).linked_clusters:
        with open_linked_identity(peer, cluster) as remote:
            if remote is not None:
                relays = remote.home.relays
                pending_ids |= {
                    entry.id for source, entry in relays.list_pending() if source == local
                }
                yesterday = remote.home.state.age_days - 1
                passed_ids |= relays.list_forwarded(remote.address, local, yesterday)
    nodes = peer.home.knowledge.get_many(pending_ids | passed_ids)
    edges_by_id = peer.home.knowledge.get_incoming_links(list(nodes))
    unreviewed = [
        node
        for node in nodes.values()
        if node.kind in RATED_KINDS
        and (node.id in pending_ids or cluster_of(node.author) != local)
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

    return sorted(unreviewed, key=sort_key)[:max_insights]
