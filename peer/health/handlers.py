"""Handlers of alerts: a neighbour's trouble, and its end."""

from __future__ import annotations

from soma_protocol.effect import Effect, Escalate, Level, ResolveAlert
from soma_protocol.handler import HandlerView, Received
from soma_protocol.messages import Alert, Severity

NOTICE_LEVELS: dict[Severity, Level] = {"info": "info", "warn": "warn", "critical": "human"}


def handle_alert(received: Received, view: HandlerView) -> list[Effect]:
    """A neighbour's trouble goes to status and escalations, once; its own all-clear ends it.

    What is told again, or became worse, takes the place of what was told first.
    """
    item = received.item
    assert isinstance(item.body, Alert)
    if item.body.severity == "info" and item.head.re is not None:
        return [ResolveAlert(about=item.head.re)]
    line = " ".join(item.body.text.split())[:300]
    mend = f"ask {item.head.author}: `peer reply {item.id[:8]} TEXT`"
    return [
        Escalate(
            text=f"{item.head.author}: {line}",
            remedy=mend,
            level=NOTICE_LEVELS[item.body.severity],
            about=item.head.re,
        )
    ]
