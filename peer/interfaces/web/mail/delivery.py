"""Describe how far the user's messages have come. Only stored data is read."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing
from typing import NamedTuple

from peer.agents.requests.records import TeamRecords
from peer.bus.mail.sender import find_message
from peer.bus.mail.trace import find_delivery_state
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.trust.members import has_left
from soma_protocol.page import ALL

# The word and the explanation for each state of a trace.
_DESCRIPTIONS = {
    "unassigned": ("queued", "until a member of {name} takes it"),
    "held": ("held", "until a steward approves it"),
    "queued": ("queued", "on this machine for {name}; it is sent as soon as possible"),
    "delivered": ("delivered", "to the shared folder; {name} has not confirmed it yet"),
    "forwarded": ("delivered", "to the bridge; {name} has not confirmed it yet"),
    "published": ("delivered", "to the shared folder for all peers, which send no receipts"),
    "acknowledged": ("received", "by {name}"),
    "quarantined": ("failed", "because {name} has refused it under rule {rule}"),
    "dropped": ("failed", "because it was not approved"),
    "departed": ("failed", "because {name} has left the network without confirming it"),
    "expired": ("expired", "before {name} confirmed it; send it again"),
}


class Delivery(NamedTuple):
    """The progress of a message.

    Attributes:
        state: `held`, `queued`, `delivered`, `received`, `failed` or `expired`.
        detail: The words that follow it, which name the recipient or the reason.
    """

    state: str
    detail: str


def list_deliveries(host: LocalPeer, ids: Iterable[str]) -> dict[str, Delivery]:
    """Return the progress of those messages that this machine has sent, by their ids."""
    sent = [each for each in host.home.messages.get_many(ids).values() if each.is_local]
    deliveries = {}
    with closing(TeamRecords(host)) as records:
        for message in sent:
            name = "all peers" if message.audience == ALL else host.short_name(message.audience)
            if description := _DESCRIPTIONS.get(_find_state(records, message)):
                state, detail = description
                detail = detail.format(name=name, rule=message.refused)
                deliveries[message.id] = Delivery(state, detail)
    return deliveries


def _find_state(records: TeamRecords, message: StoredMessage) -> str:
    host = records.host
    state = find_delivery_state(host.home, host.identity, message)
    if state not in ("queued", "delivered", "forwarded", "expired"):
        return state
    if message.audience == ALL:
        return (
            "published" if state == "delivered" or host.home.messages.is_pruned(message) else state
        )
    # A reply, or the records of the user's own agent, may arrive before the receipt.
    name = host.short_name(message.audience)
    recorded = records.read(name, lambda agent: find_message(agent, message.id))
    if (recorded and name in records.agents) or host.home.messages.has_reply(message):
        return "acknowledged"
    return "departed" if state != "expired" and has_left(host, message.audience) else state
