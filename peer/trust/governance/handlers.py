"""The message handler for escalations and requests to stewards."""

from __future__ import annotations

from soma_protocol import canonical
from soma_protocol.effect import Effect, RecordEscalation
from soma_protocol.handler import HandlerView, Received
from soma_protocol.messages import (
    Escalation,
    StewardApproval,
    item_id,
)


def record_escalation_topic(received: Received, view: HandlerView) -> list[Effect]:
    """File a problem report or an approval request for a steward under its topic.

    Only a mailbox, a peer whose messages a steward reads, does this. A repeated report replaces
    the earlier one on the same topic. Other peers ignore these messages.
    """
    item = received.item
    if not view.is_mailbox or received.audience != view.address:
        return []
    match item.body:
        case Escalation(key=key, resolved=resolved):
            return [RecordEscalation(topic=f"escalation:{key}", resolved=resolved)]
        case StewardApproval(audience=audience, item=held_item):
            return [
                RecordEscalation(
                    topic=f"request:{audience}:{item_id(canonical.encode_unchecked(held_item))}"
                )
            ]
    return []
