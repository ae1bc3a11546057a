"""Tell whether a notice about the progress of a message still holds."""

from __future__ import annotations

from peer.agents.turns.causes import list_replies
from peer.bus.mail.sender import find_message, load_readable_head
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage


def is_outdated_notice(peer: LocalPeer, message: StoredMessage) -> bool:
    """Return whether a message only says that an answer is pending, and a later reply has come."""
    head = load_readable_head(message) if message.kind == "note" else None
    if head is None or not (head.re and head.is_interim and head.auto):
        return False
    asked = find_message(peer, head.re)
    return asked is not None and any(
        # A reply can overtake the notice, but nothing follows the last one.
        reply.row_id > message.row_id or not later.is_interim
        for reply in list_replies(peer, asked)
        if reply.author == message.author and (later := load_readable_head(reply))
    )
