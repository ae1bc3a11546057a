"""List the sent messages that have no receipt yet, as of the last tick."""

from __future__ import annotations

from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.message import Message
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.trust.governance.authorization import get_authorization


def list_pending_messages(peer: LocalPeer) -> list[Message]:
    """Return the unacknowledged messages, oldest first, with a `state` and an `explanation`."""
    mailbox = Mailbox(peer.home, peer.identity)
    return [
        mailbox.to_pending_message(stored).with_fields(explanation=_explain_delay(peer, stored))
        for stored in peer.home.messages.list_unacknowledged()
    ]


def _explain_delay(peer: LocalPeer, message: StoredMessage) -> str:
    """Return the step at which a message waits, and the command that tells more."""
    short_id = message.id[:8]
    name = peer.short_name(message.audience)
    if message.state == "expired":
        return f"it has expired; send it again, or dismiss it with `peer message erase {short_id}`"
    if message.state == "held":
        return f"it waits until a steward runs `peer approve {short_id}`"
    if "@" in name:
        return "no receipt has come back yet; check the links with `peer network show`"
    if not get_authorization(peer).admits(message.audience):
        return f"{name} is no longer a member"
    if message.delivered_at is None:
        return "it is not in the shared folder yet; `peer tick` sends it when that is possible"
    return f"no receipt had arrived by the last sync; check on {name} with `peer member list`"
