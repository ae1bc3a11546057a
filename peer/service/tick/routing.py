"""The table that maps each item kind to its handler.

A handler is a pure function from an item and a view to a list of effects. It imports only
`soma_protocol` and reads state only through its view. After a crash it may see an item again, but
effects are never applied partly. `peer.service.tick.effects` enforces which effects are allowed. To
add a kind, write a handler and add it to `HANDLERS`. An extension adds its kinds through the points
`item_kinds` and `item_receivers`.
"""

from __future__ import annotations

from collections.abc import Mapping

from peer.bus.health.handlers import handle_alert
from peer.home.local_peer import LocalPeer
from peer.knowledge.handlers import answer_question, record_opinion, store_knowledge
from peer.trust.governance.handlers import (
    record_escalation_topic,
)
from soma_protocol.handler import Handler, HandlerView, Received, combine_handlers

__all__ = ["HANDLERS", "Handler", "HandlerView", "Received", "combine_handlers"]

HANDLERS: dict[str, Handler] = {
    "question": combine_handlers(store_knowledge, answer_question),
    "answer": store_knowledge,
    "insight": store_knowledge,
    "endorsement": record_opinion,
    "dispute": record_opinion,
    "retraction": store_knowledge,
    "alert": handle_alert,
    "escalation": record_escalation_topic,
    "request": record_escalation_topic,
}


def get_handlers(peer: LocalPeer) -> Mapping[str, Handler]:
    """Return the handlers by item kind: the peer's custom table if set, or else the defaults."""
    return HANDLERS if peer.handlers is None else peer.handlers
