"""The handler for mentoring messages: accept or decline requests, and record the responses."""

from __future__ import annotations

from soma_protocol.effect import Effect, Send, StoreKnowledge
from soma_protocol.handler import HandlerView, Received
from soma_protocol.mentoring import REPLY_INTERVAL_MS, count_free_mentee_slots
from soma_protocol.messages import Item, Mentoring

NO_CAPACITY_TEXT = "I cannot mentor another newcomer at the moment"


def handle_mentoring(received: Received, view: HandlerView) -> list[Effect]:
    """Respond to a mentoring request, or record an incoming offer, refusal or termination."""
    item = received.item
    assert isinstance(item.body, Mentoring)
    if view.is_mailbox or received.audience != view.address:
        return []
    if item.body.step == "ask":
        return _answer_request(item, item.body, view)
    return [StoreKnowledge(topics=())]


def _answer_request(item: Item, request: Mentoring, view: HandlerView) -> list[Effect]:
    """Offer or decline mentoring.

    A newcomer gets at most one offer a day, and one response a day to automatic requests. A request
    from the peer's own mentor is ignored.
    """
    author = item.head.author
    relations = view.list_mentorships()
    by_role = {relation.role: relation for relation in relations if relation.peer == author}
    mentor = by_role.get("mentor")
    mentee = by_role.get("mentee")
    if mentor is not None and mentor.state in ("asked", "active"):
        return []
    is_recent = mentee is not None and view.age_ms - mentee.since_ms < REPLY_INTERVAL_MS
    if mentee is not None and is_recent and (item.head.auto or mentee.state == "active"):
        return []
    if not view.may_auto_reply_to(author):
        return []
    refused = mentee is not None and mentee.state == "refused"
    if refused or not count_free_mentee_slots(relations, view.mentees_max, exclude=author):
        return [Send(to=author, body=Mentoring(step="decline", text=NO_CAPACITY_TEXT))]
    digest = view.build_onboarding_digest(request.topics, author)
    offer = Mentoring(
        step="offer", text=digest.text, topics=digest.topics, insights=digest.insights
    )
    return [Send(to=author, body=offer)]
