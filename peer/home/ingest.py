"""Add stored items to the knowledge graph."""

from __future__ import annotations

from peer.home.local_peer import LocalPeer
from soma_protocol.messages import KNOWLEDGE_KINDS, Answer, Insight, Item


def ingest_knowledge(peer: LocalPeer, item: Item, audience: str) -> None:
    """Add a knowledge item to the graph; ignore other items.

    Must be called inside the transaction that stores the item.

    Args:
        peer: The local peer.
        item: A sent or received item.
        audience: Its recipient's address, or `all`.
    """
    if item.body is None or item.head.kind not in KNOWLEDGE_KINDS:
        return
    from soma_protocol.knowledge import extract_topics

    topics = dict.fromkeys(extract_topics(item))
    peer.home.nodes.add(item, audience, topics, peer.home.state.age_days, _date_item(peer, item))


def _date_item(peer: LocalPeer, item: Item) -> int:
    """Return an item's Unix time in milliseconds, limited where its author could gain by a lie."""
    if item.head.kind in (Insight.kind, Answer.kind):
        return min(item.head.at, peer.clock.wall_ms())
    return item.head.at
