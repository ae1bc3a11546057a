"""Assign each unread inbox message to one live session (SESS-4).

A reply returns to the session that wrote the message it replies to, or to that session's successor,
and otherwise waits. A reply to a message that no session wrote belongs to no session. Any other
message goes to the first of these:

1. the session that it names, or that session's successor;
2. the newest session in the sender's repository;
3. the most recently active session.

A message that names a program goes only to a session of that program, and waits for one. An agent's
message to its own peer is for the user, and so is a turn's message that answers no session.
A message that no agent may see (`peer.trust.policy`) stays with the user.

Assignments are made in a transaction and last until the session ends. Its unread messages are then
routed again, and its updates go to its successor.
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.bus.mail.access import STEWARD_KINDS, find_readable_ids
from peer.bus.mail.sender import load_readable_head
from peer.coding.sessions.runtime.registry import (
    end_dead_sessions,
    find_successor,
    list_live_sessions,
)
from peer.coding.sessions.storage.agent_sessions import (
    AgentSession,
    AgentSessionStore,
    RoutedMessage,
    SessionEventStore,
)
from peer.coding.tasks.storage.session_tasks import SessionTaskStore, list_updates
from peer.home.agent_facts import is_agent_home
from peer.home.agent_programs import PROGRAM_NAMES
from peer.home.caller import TURN_PROGRAM
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.home.storage.mail.message_events import WITHHELD
from peer.trust.policy import Action, explain_refusal, find_allowed_ids

_INDEX_BATCH = 500  # Messages per transaction, so that other processes can write in between.


def route_messages(peer: LocalPeer) -> None:
    """End the sessions that have died, and assign the unread messages that have no live session.

    This writes only if something changes, so it can be called after every change to the home. It
    must not be called inside a transaction.
    """
    _index_new_messages(peer)
    home = peer.home
    if not any(_plan_assignments(peer, end_dead_sessions(peer))):
        return
    with home.transaction(durable=False):
        messages, updates = _plan_assignments(peer, list_live_sessions(home))
        home[AgentSessionStore].assign_messages(messages, peer.clock.wall_ms())
        home[SessionTaskStore].assign_tasks(updates)


def _index_new_messages(peer: LocalPeer) -> None:
    """Store the routing fields of new messages, so that each is parsed only once."""
    store = peer.home[AgentSessionStore]
    while messages := peer.home.messages.get_by_row_ids(store.list_unindexed(_INDEX_BATCH)):
        heads = {message.id: load_readable_head(message) for message in messages}
        direct = [message for message in messages if message.audience == peer.address]
        trusted_ids = find_allowed_ids(peer, Action.SHOW_TEXT, direct)
        reasons = {
            message.id: explain_refusal(peer, message)
            for message in direct
            if message.id not in trusted_ids
        }
        has_user = not is_agent_home(peer.home)
        with peer.home.transaction(durable=False):
            for item_id, head in heads.items():
                is_from_turn = has_user and head is not None and head.agent == TURN_PROGRAM
                store.index_message(item_id, head, is_from_turn=is_from_turn)
            for item_id, reason in sorted(reasons.items()):
                peer.home[SessionEventStore].add(item_id, WITHHELD, 0, peer.clock.wall_ms(), reason)


def _plan_assignments(
    peer: LocalPeer, live_sessions: Sequence[AgentSession]
) -> tuple[dict[str, int | None], dict[str, int]]:
    """Return the new session of each message, and of each update, that needs one."""
    live_ids = {session.id for session in live_sessions}
    messages: dict[str, int | None] = {}
    home = peer.home
    unassigned = [
        message
        for message in home[AgentSessionStore].list_unread()
        if message.session_id not in live_ids
    ]
    routable_ids = find_readable_ids(peer, unassigned) if live_sessions else set()
    for message in unassigned:
        is_routable = message.id in routable_ids
        session = _select_session(home, message, live_sessions) if is_routable else None
        session_id = session.id if session else None
        if session_id != message.session_id:
            messages[message.id] = session_id
    updates = {}
    for update in list_updates(home):
        if update.session_id not in live_ids:
            owner = home[AgentSessionStore].get(update.session_id)
            if owner and (successor := find_successor(owner, live_sessions)):
                updates[update.id] = successor.id
    return messages, updates


def is_for_user(message: RoutedMessage) -> bool:
    """Return whether no agent may have a message, because the user reads it in person."""
    if message.kind in STEWARD_KINDS:
        return True
    if message.to_session or message.asker_id is not None:
        return False
    is_reply = message.parent_audience is not None
    return is_reply or message.sender_id is not None or bool(message.is_from_turn)


def _select_session(
    home: Home, message: RoutedMessage, live_sessions: Sequence[AgentSession]
) -> AgentSession | None:
    """Return the session that should receive a message, or None if it must wait."""
    if is_for_user(message):
        return None
    candidates = [session for session in live_sessions if not _is_sender(session, message)]
    if message.to_session in PROGRAM_NAMES:
        candidates = [session for session in candidates if session.program == message.to_session]
    if message.parent_audience is not None:
        asker = home[AgentSessionStore].get(message.asker_id) if message.asker_id else None
        if message.to_session is None or (asker and asker.name == message.to_session):
            return find_successor(asker, candidates) if asker else None
    named = home[AgentSessionStore].find_by_name(message.to_session) if message.to_session else None
    if named and (successor := find_successor(named, candidates)):
        return successor
    for session in reversed(candidates):
        if message.repository and session.repository.lower() == message.repository.lower():
            return session
    return max(candidates, key=lambda session: (session.active_at, session.id), default=None)


def _is_sender(session: AgentSession, message: RoutedMessage) -> bool:
    """Return whether a session, or an earlier one with its name, sent an internal message."""
    if message.sender_id is None:
        return False
    return session.id == message.sender_id or session.name == message.from_session
