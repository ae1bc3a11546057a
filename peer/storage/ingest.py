"""Taking items into what this home knows; always inside the transaction that keeps the item."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from peer.core.context import Context

from soma_protocol.messages import KNOWLEDGE_KINDS, Item, Mentoring


def ingest_knowledge(
    peer: Context, item: Item, audience: str, extra_topics: tuple[str, ...] = ()
) -> None:
    """An item of knowledge, mine or of others, is known from now on; others are passed over.

    Of mentoring it is kept what its messages make us to each other.

    `more`: topics beside those that it names.
    """
    if isinstance(item.body, Mentoring):
        mine = item.head.author == peer.address
        other = audience if mine else item.head.author
        from peer.storage import mentoring  # few messages are of mentoring

        mentoring.apply_mentoring_message(peer.home, other, item, peer.age_ms, is_local=mine)
        return
    if item.body is None or item.head.kind not in KNOWLEDGE_KINDS:
        return
    from soma_protocol.knowledge import extract_topics

    about = dict.fromkeys((*extract_topics(item), *extra_topics))
    peer.home.knowledge.add(item, audience, about, peer.home.state.age_days)
