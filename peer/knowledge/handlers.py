"""Handlers of knowledge: remembering, answering, passing on, telling of overlaps."""

from __future__ import annotations

from soma_protocol.effect import DelegateAnswer, Effect, RecordEvidence, Send, StoreKnowledge
from soma_protocol.expertise import select_experts
from soma_protocol.handler import FoundClaim, HandlerView, Received, is_direct_question
from soma_protocol.knowledge import extract_keywords, extract_topics
from soma_protocol.messages import (
    Announcement,
    Answer,
    Dispute,
    Endorsement,
    Insight,
    Note,
    Question,
)
from soma_protocol.page import ALL

# An answer that is rather wrong costs its asker more than none.
MIN_ANSWER_CERTAINTY = 0.5
MAX_CLAIMS_PER_ANSWER = 3
# Several whole claims may not fit into one item; their ids stand in the answer.
MAX_CLAIM_CHARS = 1_000
# What is looked at for them: doubtful claims must not hide a better one.
MAX_SEARCH_HITS = 30
# How much of their words two announcements share that are about the same.
MIN_OVERLAP_RATIO = 0.5
MAX_REPORTED_OVERLAPS = 3


def store_knowledge(received: Received, view: HandlerView) -> list[Effect]:
    """Take an item into what is known."""
    return [StoreKnowledge(topics=extract_topics(received.item))]


def record_opinion(received: Received, view: HandlerView) -> list[Effect]:
    """An endorsement or a dispute is evidence about the item that it names."""
    body = received.item.body
    about = received.item.head.re
    assert isinstance(body, Endorsement | Dispute)
    if about is None:
        return []
    return [RecordEvidence(about=about, kind=body.kind)]


def answer_question(received: Received, view: HandlerView) -> list[Effect]:
    """Answer from what is known, let an agent do it, pass it on to who may know, or be silent."""
    item = received.item
    assert isinstance(item.body, Question)
    if not _may_answer(received, view):
        return []
    asked = received.audience == view.address or view.address in item.body.first
    # A question to all would be answered by everybody who heard of it: only those do whom it names
    # first, and the sources.
    by = "" if asked else view.address
    known = view.search_claims(
        item.body.text,
        item.body.topics,
        MAX_SEARCH_HITS,
        author=by,
        exclude_author=item.head.author,
    )
    found = [
        one
        for one in known
        if one.belief.state == "current" and one.belief.opinion.certainty >= MIN_ANSWER_CERTAINTY
    ][:MAX_CLAIMS_PER_ANSWER]
    if found:
        text = "\n".join(map(_format_claim, found))
        claims = tuple(one.item.id for one in found)
        return [Send(to=item.head.author, body=Answer(text=text, claims=claims))]
    if asked and view.has_agent:
        return [DelegateAnswer()]
    is_typed = not item.head.auto
    return (
        _refer_to_expert(received, view) if is_typed and received.audience == view.address else []
    )


def _may_answer(received: Received, view: HandlerView) -> bool:
    item = received.item
    author = received.item.head.author
    if (item.head.auto and not is_direct_question(received)) or view.is_mailbox:
        return False
    return view.may_auto_reply_to(author) and view.may_search_for(author)


def _format_claim(claim: FoundClaim) -> str:
    body = claim.item.body
    belief = claim.belief
    assert isinstance(body, Insight)
    cut = len(body.text) > MAX_CLAIM_CHARS
    text = f"{body.text[:MAX_CLAIM_CHARS]}… (shortened)" if cut else body.text
    said = f"{text} ({claim.item.head.author}, certainty {belief.opinion.certainty:.2f}"
    return f"{said}{', contested' if belief.contested else ''})"


def _refer_to_expert(received: Received, view: HandlerView) -> list[Effect]:
    """To whom most likely knows: its agent answers the asker; and the asker hears of that.

    Once: nothing automatic is passed on by itself, nor what asks on another's behalf.
    """
    item = received.item
    assert isinstance(item.body, Question)
    author = item.head.author
    if item.body.asker is not None:
        return []  # it was passed on once
    others = [one for one in view.find_experts(item.body.topics) if one.address != author]
    best = select_experts(others, 1)
    if not best:
        return []
    # A note, for nothing is answered yet.
    text = f"I do not know; {best[0]} is most likely to, and I passed it on"
    passed = Question(text=item.body.text, topics=item.body.topics, asker=author)
    return [Send(to=best[0], body=passed, acknowledgement=Note(text=text))]


def report_overlap(received: Received, view: HandlerView) -> list[Effect]:
    """Whoever works on the same is told who else does, and on what."""
    item = received.item
    assert isinstance(item.body, Announcement)
    if item.head.auto or view.is_mailbox or received.audience != ALL:
        return []
    same = [
        mine
        for mine in view.list_announcements()
        if isinstance(mine.body, Announcement) and has_overlap(mine.body, item.body)
    ][:MAX_REPORTED_OVERLAPS]
    if not same:
        return []
    lines = [f"I am working on that, too: {' '.join(_get_text(one).split())[:300]}" for one in same]
    claims = tuple(one.id for one in same)
    return [Send(to=item.head.author, body=Answer(text="\n".join(lines), claims=claims))]


def has_overlap(first: Announcement, second: Announcement) -> bool:
    """Whether two peers seem to work on the same: a topic in common, or most of their words."""
    if set(first.topics) & set(second.topics):
        return True
    mine = extract_keywords(first.text)
    theirs = extract_keywords(second.text)
    if not mine or not theirs:
        return False
    return (
        len(mine & theirs) >= MIN_OVERLAP_RATIO * min(len(mine), len(theirs))
        and len(mine & theirs) > 1
    )


def _get_text(item: object) -> str:
    return str(getattr(getattr(item, "body", None), "text", ""))
