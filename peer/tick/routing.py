"""Handlers: what a peer does about an item, as pure functions from item and view to effects.

Rules: a handler imports protocol only, reads the world only through its view, and returns values.
It may see one item twice (after a crash), never half. What may follow from an item by itself stands
in `effects`. Who adds a kind adds one function and one line of `HANDLERS`.
"""

from __future__ import annotations

from collections.abc import Mapping

from peer.core.context import Context
from peer.governance.handlers import (
    count_vote,
    flag_announcement_without_goal,
    record_escalation_topic,
)
from peer.health.handlers import handle_alert
from peer.knowledge.handlers import answer_question, record_opinion, report_overlap, store_knowledge
from peer.knowledge.mentoring.handlers import handle_mentoring
from peer.tasks.handlers import handle_task_message
from soma_protocol.handler import Handler, HandlerView, Received, combine_handlers

__all__ = ["HANDLERS", "Handler", "Received", "HandlerView", "combine_handlers"]

HANDLERS: dict[str, Handler] = {
    "question": combine_handlers(store_knowledge, answer_question),
    "answer": store_knowledge,
    "insight": store_knowledge,
    "announcement": combine_handlers(
        combine_handlers(store_knowledge, flag_announcement_without_goal), report_overlap
    ),
    "endorsement": record_opinion,
    "dispute": record_opinion,
    "retraction": store_knowledge,
    "alert": handle_alert,
    "proposal": count_vote,
    "vote": count_vote,
    "certificate": count_vote,
    "escalation": record_escalation_topic,
    "request": record_escalation_topic,
    "digest": record_escalation_topic,
    "mentoring": handle_mentoring,
    "task": handle_task_message,
    "step": handle_task_message,
}


def get_handlers(peer: Context) -> Mapping[str, Handler]:
    """What is done about an item, by its kind: the program's own table, or the product's."""
    return HANDLERS if peer.handlers is None else peer.handlers
