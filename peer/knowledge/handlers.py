"""Handlers that store knowledge and answer questions."""

from __future__ import annotations

from peer.knowledge.globs import prefix_scope
from soma_protocol.effect import Effect, Send, StoreKnowledge
from soma_protocol.handler import FoundInsight, HandlerView, Received, is_direct_question
from soma_protocol.messages import (
    Answer,
    Insight,
    Question,
)

# A whole insight may not fit into a message to another cluster. The answer also cites its id.
MAX_INSIGHT_CHARS = 2_000
MATCH_LABEL = "Possibly related:"


def store_knowledge(received: Received, view: HandlerView) -> list[Effect]:
    """Handle an item by adding it to the knowledge graph under its topics."""
    return [StoreKnowledge()]


def record_opinion(received: Received, view: HandlerView) -> list[Effect]:
    """Handle an endorsement or dispute by recording it as evidence about its target."""
    return [] if received.item.head.re is None else [StoreKnowledge()]


def answer_question(received: Received, view: HandlerView) -> list[Effect]:
    """Handle a question by quoting the one insight that clearly matches it, if there is one.

    An agent answers a direct question itself, in a turn. `peer.service.tick.questions` follows up
    on published questions.
    """
    item = received.item
    assert isinstance(item.body, Question)
    if not _may_answer(received, view):
        return []
    is_direct = received.audience == view.address
    if is_direct and view.has_agent:
        return []
    # To avoid duplicate answers to a broadcast, a peer that was not asked first quotes only its own
    # insight.
    own_only = not is_direct and view.address not in item.body.preferred_peers
    if insight := view.find_answer(item.body, own_only=own_only):
        return [Send(to=item.head.author, body=quote_insight(insight))]
    return []


def _may_answer(received: Received, view: HandlerView) -> bool:
    item = received.item
    author = received.item.head.author
    if item.head.auto and not is_direct_question(received):
        return False
    if view.is_mailbox and not view.has_agent:
        return False  # An automatic answer would hide the question from the steward.
    return view.may_auto_reply_to(author) and view.may_search_for(author)


def quote_insight(insight: FoundInsight) -> Answer:
    """Build an automatic answer that quotes an insight with its origin and its objections."""
    body = insight.item.body
    assert isinstance(body, Insight)
    is_too_long = len(body.text) > MAX_INSIGHT_CHARS
    text = f"{body.text[:MAX_INSIGHT_CHARS]}… (shortened)" if is_too_long else body.text
    text = prefix_scope(text, body.triggers.paths if body.triggers else ())
    details = [insight.item.head.author, f"certainty {insight.belief.opinion.certainty:.2f}"]
    details.append(insight.date)
    if body.worker:
        details[0] = f"{body.worker} via {details[0]}"
    if body.repository:
        details.append(f"repository {body.repository}")
    lines = [f"{MATCH_LABEL} {text} ({', '.join(details)})", *insight.objections]
    return Answer(text="\n".join(lines), insights=(insight.item.id,))
