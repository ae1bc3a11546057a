"""The handler for alerts received from other peers."""

from __future__ import annotations

from soma_protocol.effect import Effect, Escalate, ResolveAlert
from soma_protocol.handler import HandlerView, Received
from soma_protocol.messages import Alert


def handle_alert(received: Received, view: HandlerView) -> list[Effect]:
    """Show another peer's health alert to the local user, or clear it once it is resolved.

    A repeated or more severe alert replaces the problem that the original one opened.
    """
    item = received.item
    assert isinstance(item.body, Alert)
    if item.body.severity == "info" and item.head.re is not None:
        return [ResolveAlert(target=item.head.re)]
    line = " ".join(item.body.text.split())[:300]
    name = item.head.author.partition("@")[0]
    remedy = (
        f"answer with `peer message reply {item.id[:8]} TEXT`, or clear it on its author's machine "
        f"with `peer message alert --resolve {item.id[:8]} --as {name}`"
    )
    return [
        Escalate(
            text=f"{item.head.author}: {line}",
            remedy=remedy,
            severity=item.body.severity,
            target=item.head.re,
        )
    ]
