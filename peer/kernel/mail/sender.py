"""Describe the sender of a message in its head, and read the head of a stored message."""

from __future__ import annotations

from peer.kernel.item_kinds import load_stored_item
from peer.kernel.storage.mail.messages import StoredMessage
from soma_protocol.messages import ItemHead


def load_readable_head(message: StoredMessage) -> ItemHead | None:
    """Return a message's head, or None if its content cannot be read."""
    if not (message.understood and message.has_content):
        return None
    return load_stored_item(message.data, understood=True).head
