"""Mark the agents' messages that a chat has delivered as read, once the owner acts (PHONE-10).

A bot cannot know what its user has seen, so a later message or press in the same chat stands for
that. Only this machine's own deliveries count: a mark for a message that another machine has yet to
send would keep it from the chat.
"""

from __future__ import annotations

from peer.channels.notification import Notification
from peer.channels.state_keys import CHAT_UNREAD
from peer.home.local_peer import LocalPeer

_MAX_REMEMBERED_MESSAGES = 1_000


def record_delivery(peer: LocalPeer, target: str, entry: Notification) -> None:
    """Remember a notification that has reached the owner's chat in full. Requires a transaction."""
    # A question that is read would stop needing the owner after a week.
    if entry.agent and entry.message_id and not entry.is_question:
        ids = [*_load_ids(peer, target), entry.message_id]
        peer.home.state.put(CHAT_UNREAD[target], " ".join(ids[-_MAX_REMEMBERED_MESSAGES:]))


def mark_delivered_read(peer: LocalPeer, target: str) -> None:
    """Mark a chat's messages as read. One that is not in the inbox yet stays for the next call."""
    if not _load_ids(peer, target):
        return
    home, key = peer.home, CHAT_UNREAD[target]
    with home.transaction(durable=False):
        ids = _load_ids(peer, target)
        messages = home.messages.get_many(ids)
        home.messages.mark_read([each.row_id for each in messages.values()], peer.clock.wall_ms())
        home.state.put(key, " ".join(each for each in ids if each not in messages))


def _load_ids(peer: LocalPeer, target: str) -> list[str]:
    return (peer.home.state.get(CHAT_UNREAD[target]) or "").split()
