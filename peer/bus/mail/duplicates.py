"""Find the earlier items that a sender would repeat: an open alert, or those of an earlier turn."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Literal

from peer.bus.mail.recipients import Recipient, format_recipient
from peer.bus.mail.sender import get_turn_journal
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import NotFoundError
from soma_protocol.messages import Alert, Attachment, Body

if TYPE_CHECKING:
    from peer.bus.mail.assignments import Terms
    from peer.home.turn_journal import SendAction

_SEVERITIES = ("info", "warn", "critical")


def begin_send(
    peer: LocalPeer,
    recipients: Sequence[Recipient],
    bodies: Sequence[Body],
    re: str | None,
    files: Sequence[Attachment],
    terms: Terms | None = None,
) -> SendAction | None:
    """Look up some items in the journal of the calling turn, if the caller is one."""
    if (journal := get_turn_journal(peer)) is None:
        return None
    targets = [(each.person or each.address, format_recipient(peer, each)) for each in recipients]
    if terms:  # The same text under other conditions is another request.
        after = " ".join(terms.after_ids)
        targets = [(to, f"{label} {after} {terms.is_offer}") for to, label in targets]
    return journal.begin_send(peer, targets, bodies, re, files, terms.after_ids if terms else ())


def find_open_alert(peer: LocalPeer, bodies: Sequence[Body]) -> list[str]:
    """Return the id of the unresolved alert that a publication repeats, or nothing (CAUSE-11)."""
    match bodies:
        case [Alert(text=text, severity=severity)]:
            severities = _SEVERITIES[_SEVERITIES.index(severity) :]
            alerts = peer.home.messages.list_open_alerts(severities)
            return [alert_id for alert_id, open_text in alerts if open_text == text][:1]
    return []


def get_delivery_state(
    peer: LocalPeer, ids: Sequence[str]
) -> Literal["queued", "delivered", "held"]:
    """Return the present state of items that an earlier turn has sent, as `Sent.state`."""
    states = set()
    for item_id in ids:
        with suppress(NotFoundError):
            message = peer.home.messages.get(item_id)
            is_unwritten = message.state == "paged" and not (
                message.delivered_at or message.acknowledged_at or message.processed_at
            )
            states.add("waiting" if is_unwritten else message.state)
    if "held" in states:
        return "held"
    return "queued" if states & {"waiting", "unassigned"} else "delivered"
