"""The handler for alerts received from other peers."""

from __future__ import annotations

from soma_protocol.effect import Effect, Escalate, Level, ResolveAlert
from soma_protocol.handler import HandlerView, Received
from soma_protocol.messages import Alert, Severity

NOTICE_LEVELS: dict[Severity, Level] = {"info": "info", "warn": "warn", "critical": "human"}


def handle_alert(received: Received, view: HandlerView) -> list[Effect]:
    """Show another peer's health alert to the local user, or clear it once it is resolved.

    A repeated or more severe alert replaces the notice (the entry in `peer status`) of the original
    one.
    """
    item = received.item
    assert isinstance(item.body, Alert)
    if item.body.severity == "info" and item.head.re is not None:
        return [ResolveAlert(about=item.head.re)]
    line = " ".join(item.body.text.split())[:300]
    remedy = f"contact {item.head.author} with `peer reply {item.id[:8]} TEXT`"
    return [
        Escalate(
            text=f"{item.head.author}: {line}",
            remedy=remedy,
            level=NOTICE_LEVELS[item.body.severity],
            about=item.head.re,
        )
    ]
