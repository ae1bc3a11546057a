"""Carry over from version 0.5 the record of the notifications that each target has received."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.bus.mail.mailbox import ALL
from peer.bus.mail.sender import find_message
from peer.channels.state_keys import NOTIFICATION_CURSOR, NOTIFICATION_STAMP
from peer.channels.target_state import Progress, save_progress
from peer.home.config.channel_settings import NOTIFY, TELEGRAM
from peer.home.local_peer import LocalPeer
from peer.home.storage.state_keys import BytesKey, KeyFamily
from soma_protocol import DAY_MS, canonical

_SENT_KEYS = KeyFamily(BytesKey, "notifications_sent")
_BACKOFF = KeyFamily(BytesKey, "notification_backoff")  # Its third value is the last error.
_BACKLOG_MS = 7 * DAY_MS


def migrate_chat(peer: LocalPeer, agents: Sequence[LocalPeer]) -> Iterator[str]:
    """Convert each target's progress, and yield the changes of behaviour."""
    state = peer.home.state
    for target in state.list_suffixes(_SENT_KEYS):
        save_progress(peer, target, _convert_progress(peer, agents, target))
        state.delete(_SENT_KEYS[target])
        state.delete(_BACKOFF[target])
    state.delete(NOTIFICATION_STAMP)  # A scan also shares the targets in their new form.
    if peer.settings[TELEGRAM].chat:
        yield (
            "Plain text in Telegram goes to your last agent; start a task with /do TEXT. "
            "The chat can also approve an agent's calls and proposals."
        )
    if peer.settings[NOTIFY].urls:
        yield "The targets in notify.urls get the whole text of agents' messages and requests."


def _convert_progress(peer: LocalPeer, agents: Sequence[LocalPeer], target: str) -> Progress:
    """Return a progress in which all mail counts as sent, unless version 0.5 still owed it."""
    state = peer.home.state
    keys = canonical.decode(state.get(_SENT_KEYS[target]) or b"[]")
    is_failing = any(canonical.decode(state.get(_BACKOFF[target]) or b"[]")[2:3])
    scanned_row_id = 0 if is_failing else state.get(NOTIFICATION_CURSOR)
    since_ms = peer.clock.wall_ms() - _BACKLOG_MS
    inbox = peer.home.messages.list_unread_since(0)
    named = " ".join(keys)
    owed_ids = {
        message.id
        for message in inbox
        if message.row_id > scanned_row_id and message.id[:8] not in named
    }
    written = [
        message
        for author in (peer, *agents)
        for message in author.home.messages.list_written_since(since_ms)
    ]
    owed_ids |= {
        message.id
        for message in written
        if message.audience in (ALL, peer.address) or not message.acknowledged_at
        if find_message(peer, message.id) is None
    }
    inbox += peer.home.messages.list_unanswered(since_ms, -1)  # These count even if they are read.
    sent = {each.id: each.stored_at for each in (*inbox, *written) if each.id not in owed_ids}
    return Progress(since_ms, sent=dict.fromkeys(keys, 0) | sent, has_worked=not is_failing)
