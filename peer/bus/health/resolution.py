"""Tell whether a received alert is about something that has ended, so that it starts no turn."""

from __future__ import annotations

from peer.bus.mail.sender import find_message
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from soma_protocol import canonical
from soma_protocol.messages import Alert


def is_all_clear(message: StoredMessage) -> bool:
    """Return whether an item resolves an earlier alert."""
    if message.kind != Alert.kind or not message.has_content:
        return False
    fields = canonical.decode(message.data)
    return bool(fields.get("re")) and (fields.get("body") or {}).get("severity") == "info"


def is_ended_alert(peer: LocalPeer, item_id: str) -> bool:
    """Return whether an item is an alert whose author's last word on the matter is an all-clear."""
    alert = find_message(peer, item_id)
    if alert is None or alert.kind != Alert.kind:
        return False
    own = [
        each
        for each in peer.home.messages.list_thread(alert.thread)
        if (each.kind, each.author) == (Alert.kind, alert.author) and each.has_content
    ]
    # An alert with attachments may be stored after its all-clear, so the author's clock decides.
    last = max(
        own, key=lambda each: (canonical.decode(each.data)["at"], each.row_id), default=alert
    )
    return is_all_clear(last)
