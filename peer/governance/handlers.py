"""Handlers of what stewards, goals and votes are about."""

from __future__ import annotations

from soma_protocol import canonical
from soma_protocol.effect import CountVote, Effect, Escalate, RecordEscalation
from soma_protocol.governance.effective import check_served_goals
from soma_protocol.handler import HandlerView, Received
from soma_protocol.messages import (
    Announcement,
    Certificate,
    Escalation,
    Proposal,
    Request,
    Vote,
    item_id,
)
from soma_protocol.page import ALL


def flag_announcement_without_goal(received: Received, view: HandlerView) -> list[Effect]:
    """What serves no goal, where there are goals, is told once; it is not silenced."""
    item = received.item
    assert isinstance(item.body, Announcement)
    goals = view.get_goals(item.head.author)
    flag = check_served_goals(goals, item.body.serves)
    if flag is None:
        return []
    line = " ".join(item.body.text.split())[:200]
    known = {goal.id for goal in goals}
    odd = ", ".join(id for id in item.body.serves if id not in known)
    what = "serves no goal" if flag == "no-goal" else "names an unknown goal"
    text = f"{item.head.author} announced what {what}{f' ({odd})' if odd else ''}: {line}"
    ask = f"ask {item.head.author}: `peer reply {item.id[:8]} TEXT`"
    return [
        Escalate(text=text, remedy=f"{ask}; or a steward: `peer goal add ID TEXT`", level="info")
    ]


def count_vote(received: Received, view: HandlerView) -> list[Effect]:
    """What is published in a vote counts; a message, which others cannot see, does not."""
    item = received.item
    assert isinstance(item.body, Proposal | Vote | Certificate)
    if received.audience != ALL:
        return []
    if not isinstance(item.body, Proposal) or item.body.key in view.votable_keys:
        return [CountVote()]
    text = f"{item.head.author} proposes a value for {item.body.key}, which nobody may vote on"
    mend = "a steward can declare it votable in the charter; until then it counts for nothing"
    return [CountVote(), Escalate(text=text, remedy=mend, level="info")]


def record_escalation_topic(received: Received, view: HandlerView) -> list[Effect]:
    """In a steward's mailbox each matter stands once: what is told again replaces what was told.

    Anywhere else it is nobody's business.
    """
    item = received.item
    if not view.is_mailbox or received.audience != view.address:
        return []
    match item.body:
        case Escalation(key=key, over=over):
            return [RecordEscalation(topic=f"escalation:{key}", resolved=over)]
        case Request(audience=audience, item=asked):
            return [
                RecordEscalation(
                    topic=f"request:{audience}:{item_id(canonical.encode_unchecked(asked))}"
                )
            ]
    return [RecordEscalation(topic=f"digest:{item.id}")]
