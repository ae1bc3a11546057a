"""The records behind the requests of outsiders."""

from __future__ import annotations

from peer.agents.connections.mail.store import MailStore, StoredMail
from peer.agents.turns.store import Cause, TurnStore
from peer.home.local_peer import LocalPeer
from soma_protocol.messages import Item


def is_outsiders(agent: LocalPeer, request_id: str) -> bool:
    return bool(agent.home[TurnStore].select_event_requests([request_id]))


def add_received_mail(agent: LocalPeer, cause: Cause, sender: str) -> None:
    """Store the record of the mail that a routine's run stands for."""
    mail = StoredMail(cause.subject, "mail", "received", sender=sender, run=cause.subject)
    with agent.home.transaction():
        agent.home[MailStore].save(mail._replace(request_id=cause.request_id))


def queue_item(peer: LocalPeer, item: Item, audience: str) -> None:
    with peer.home.transaction():
        peer.home.sent.add([item], audience, peer.clock.wall_ms())


def list_intact_ids(peer: LocalPeer, ids: list[str]) -> list[str]:
    """Return the ids of the items that have their content."""
    return sorted(peer.home.messages.get_many(ids))


def list_open_alert_ids(peer: LocalPeer) -> list[str]:
    alerts = peer.home.messages.list_open_alerts(["warn"], include_direct=True)
    return [alert_id for alert_id, _ in alerts]
