"""The handler of mentoring: a newcomer asks, and whoever has room says what there is to know."""

from __future__ import annotations

from soma_protocol.effect import Effect, Send, StoreKnowledge
from soma_protocol.handler import HandlerView, Received
from soma_protocol.mentoring import REPLY_INTERVAL_MS, count_free_mentee_slots
from soma_protocol.messages import Item, Mentoring

NO_CAPACITY_TEXT = "I have no room for another newcomer now"


def handle_mentoring(received: Received, view: HandlerView) -> list[Effect]:
    """Answer who asks; what others answered, or end, is kept as what it is between us."""
    item = received.item
    assert isinstance(item.body, Mentoring)
    if view.is_mailbox or received.audience != view.address:
        return []
    if item.body.step == "ask":
        return _answer_request(item, item.body, view)
    return [StoreKnowledge(topics=())]


def _answer_request(item: Item, request: Mentoring, view: HandlerView) -> list[Effect]:
    """One offer a day to the same newcomer, one answer to an automatic ask; none to my mentor."""
    author = item.head.author
    ties = view.list_mentorships()
    with_author = {tie.role: tie for tie in ties if tie.peer == author}
    mentor = with_author.get("mentor")
    mentee = with_author.get("mentee")
    if mentor is not None and mentor.state in ("asked", "active"):
        return []
    lately = mentee is not None and view.age_ms - mentee.since_ms < REPLY_INTERVAL_MS
    if mentee is not None and lately and (item.head.auto or mentee.state == "active"):
        return []
    if not view.may_auto_reply_to(author):
        return []
    refused = mentee is not None and mentee.state == "refused"
    starter = None
    if not refused and count_free_mentee_slots(ties, view.mentees_max, exclude=author):
        starter = view.build_onboarding_digest(request.topics, author)
    if starter is None:
        return [Send(to=author, body=Mentoring(step="decline", text=NO_CAPACITY_TEXT))]
    offer = Mentoring(step="offer", text=starter.text, topics=starter.topics, claims=starter.claims)
    return [Send(to=author, body=offer)]
