"""Message handlers for announcements and escalations to stewards."""

from __future__ import annotations

from soma_protocol import canonical
from soma_protocol.effect import Effect, Escalate, RecordEscalation
from soma_protocol.governance.effective import check_served_goals
from soma_protocol.handler import HandlerView, Received
from soma_protocol.messages import (
    Announcement,
    Escalation,
    Request,
    item_id,
)


def flag_announcement_without_goal(received: Received, view: HandlerView) -> list[Effect]:
    """Warn the user if a peer announces work that names no charter goal, or an unknown one.

    Nothing is flagged if there are no goals. The announcement itself is still delivered.
    """
    item = received.item
    assert isinstance(item.body, Announcement)
    goals = view.get_goals(item.head.author)
    flag = check_served_goals(goals, item.body.goals)
    if flag is None:
        return []
    excerpt = " ".join(item.body.text.split())[:200]
    goal_ids = {goal.id for goal in goals}
    unknown_ids = ", ".join(goal_id for goal_id in item.body.goals if goal_id not in goal_ids)
    problem = "serves no goal" if flag == "no-goal" else "names an unknown goal"
    text = (
        f"an announcement from {item.head.author} "
        f"{problem}{f' ({unknown_ids})' if unknown_ids else ''}: {excerpt}"
    )
    reply_hint = f"ask {item.head.author} with `peer message reply {item.id[:8]} TEXT`"
    return [
        Escalate(
            text=text,
            remedy=f"{reply_hint}, or have a steward run `peer charter goal add ID TEXT`",
            severity="info",
        )
    ]


def record_escalation_topic(received: Received, view: HandlerView) -> list[Effect]:
    """File a problem report, approval request or daily summary for a steward under its topic.

    Only a mailbox, a peer whose messages a steward reads, does this. A repeated report replaces
    the earlier one on the same topic. Other peers ignore these messages.
    """
    item = received.item
    if not view.is_mailbox or received.audience != view.address:
        return []
    match item.body:
        case Escalation(key=key, resolved=resolved):
            return [RecordEscalation(topic=f"escalation:{key}", resolved=resolved)]
        case Request(audience=audience, item=held_item):
            return [
                RecordEscalation(
                    topic=f"request:{audience}:{item_id(canonical.encode_unchecked(held_item))}"
                )
            ]
    return [RecordEscalation(topic=f"digest:{item.id}")]
