"""Add stored items to the knowledge graph and to the mentoring relations."""

from __future__ import annotations

from peer.core.local_peer import LocalPeer
from soma_protocol.messages import KNOWLEDGE_KINDS, Item, Mentoring


def ingest_knowledge(
    peer: LocalPeer, item: Item, audience: str, extra_topics: tuple[str, ...] = ()
) -> None:
    """Add a knowledge item to the graph, or apply a mentoring message; ignore other items.

    Must be called inside the transaction that stores the item.

    Args:
        peer: The local peer.
        item: A sent or received item.
        audience: Its recipient's address, or `all`.
        extra_topics: Topics to file it under, in addition to its own.
    """
    if isinstance(item.body, Mentoring):
        is_local = item.head.author == peer.address
        other = audience if is_local else item.head.author
        peer.home.mentoring.apply_message(other, item, peer.age_ms, is_local=is_local)
        return
    if item.body is None or item.head.kind not in KNOWLEDGE_KINDS:
        return
    from soma_protocol.knowledge import extract_topics

    topics = dict.fromkeys((*extract_topics(item), *extra_topics))
    peer.home.knowledge.add(item, audience, topics, peer.home.state.age_days)
