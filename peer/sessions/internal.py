"""Notify a session of an event in its own home, through an ordinary inbox message."""

from __future__ import annotations

from peer.core.context import Context
from soma_protocol import canonical
from soma_protocol.messages import ItemHead, Note, build_item


def post_notification(
    peer: Context, session_id: int, text: str, *, wake_depth: int = 0, wakes: bool = True
) -> str:
    """Store a note for a session or its successor, and return the note's id.

    Like a reply, the note waits while neither is live. It never leaves the home, so it is also
    posted while the peer is halted. This may be called inside a transaction.

    Args:
        peer: The local peer.
        session_id: The session, which may have ended.
        text: The note's text.
        wake_depth: The wake depth of the turn that led to the event.
        wakes: Whether the note may wake the session.
    """
    session = peer.home.agent_sessions.get(session_id)
    now_ms = peer.clock.wall_ms()
    head = ItemHead(
        author=peer.address,
        kind=Note.kind,
        salt=canonical.encode_base32(peer.entropy.random_bytes(16)),
        at=now_ms,
        auto=True,
        to_session=session.name if session else None,
        wake_depth=wake_depth or None,
    )
    item = build_item(head, Note(text=text))
    with peer.home.db.atomic(durable=True):
        peer.home.received.add_direct(item, peer.address, now_ms, is_internal=True)
        peer.home.agent_sessions.index_message(item.id, head)
        peer.home.agent_sessions.reserve_message(item.id, session_id, wakes=wakes)
    return item.id
