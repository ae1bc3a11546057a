"""Put the later findings for a person's question into their inbox.

Each is a message within their home, which cites an insight.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from peer.bus.mail.send import (
    ItemOptions,
    compose_item,
)
from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.home.text import format_insight_time, truncate
from peer.knowledge.handlers import MATCH_LABEL, MAX_INSIGHT_CHARS
from peer.knowledge.insights.curation.caveats import append_objections
from peer.knowledge.insights.disputes import Disputes
from peer.knowledge.insights.relevance import build_scope
from soma_protocol.messages import Answer, Note, build_item
from soma_protocol.records import replace


def store_findings(
    peer: LocalPeer, question_id: str, matches: Iterable[KnowledgeNode], summary: str
) -> None:
    """Put the result of a question into a person's inbox. Must be called inside a transaction.

    Args:
        peer: The asker.
        question_id: The question's id.
        matches: Linked insights. Each becomes an unsigned quotation in its author's name, so that
            no model gets it as the text of a trusted peer.
        summary: The text of a closing note, which quotes no other peer.
    """
    options = ItemOptions(re=question_id, thread=question_id, depth=1)
    note = compose_item(peer, Note(text=summary), options)
    now_ms = peer.clock.wall_ms()
    disputes = Disputes(peer)
    corrections = partial(disputes.list_corrections, scope=build_scope(peer, None))
    for node in disputes.put_corrections_first([*matches], corrections):
        source = f"insight {node.id[:8]}, {format_insight_time(node.at)}"
        text = f"{MATCH_LABEL} {truncate(node.text, MAX_INSIGHT_CHARS)} ({source})"
        text = append_objections(text, disputes.list_objections(node))
        head = replace(note.head, author=node.author, kind=Answer.kind, at=node.at)
        quotation = build_item(head, Answer(text=text, insights=(node.id,)))
        peer.home.received.add_direct(quotation, peer.address, now_ms)
    peer.home.received.add_direct(note, peer.address, now_ms, is_internal=True)


def store_own_match(peer: LocalPeer, question_id: str, match: Answer) -> None:
    """Put a new match for a person's question into their inbox. Requires a transaction."""
    item = compose_item(peer, match, ItemOptions(re=question_id, thread=question_id, depth=1))
    peer.home.received.add_direct(item, peer.address, peer.clock.wall_ms(), is_internal=True)
