"""List the unread messages that wait for one session.

Every function takes a session id, which may be `UNREGISTERED`. Such an agent sees only the messages
that no session has, so it never consumes those of a live session. Nor does it see those for the
user or for another program.

A message is read in two steps, so that it is not lost if the agent's program drops a tool's result:
`mark_shown` when its text is returned, and `mark_shown_as_read` once the agent has evidently seen
that text.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from peer.bus.mail.access import find_readable_ids, is_users_task
from peer.bus.mail.sender import load_readable_head
from peer.coding.sessions.runtime.registry import find_successor, list_live_sessions
from peer.coding.sessions.runtime.routing import is_for_user, route_messages
from peer.coding.sessions.storage.agent_sessions import (
    AgentSessionStore,
    RoutedMessage,
)
from peer.home.agent_facts import is_agent_home
from peer.home.agent_programs import PROGRAM_NAMES
from peer.home.caller import UNREGISTERED, get_agent_name
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.home.storage.mail.messages import StoredMessage
from peer.trust.policy import Action, find_allowed_ids


def list_assigned_messages(home: Home, session_id: int) -> list[RoutedMessage]:
    """Return a session's unread messages as of the last routing, oldest first."""
    return [
        message
        for message in home[AgentSessionStore].list_unread()
        if (message.session_id or UNREGISTERED) == session_id
    ]


def is_for_calling_agent(peer: LocalPeer, message: RoutedMessage) -> bool:
    """Return whether the calling agent may take a message that no session has."""
    agent = get_agent_name(peer.caller)
    if is_for_user(message) or (
        message.to_session in PROGRAM_NAMES and message.to_session != agent
    ):
        return False
    is_own = message.sender_id == peer.caller.session_id
    return not (is_own and peer.home.messages.get(message.id).agent == agent)


def list_unread_messages(peer: LocalPeer, session_id: int) -> list[RoutedMessage]:
    """Route new messages, and return those that a session may read, oldest first."""
    route_messages(peer)
    messages = list_assigned_messages(peer.home, session_id)
    if is_agent_home(peer.home):
        trusted_ids = find_allowed_ids(peer, Action.SHOW_TEXT, messages)
        return [message for message in messages if message.id in trusted_ids]
    if session_id == UNREGISTERED and not is_users_task(peer):
        messages = [message for message in messages if is_for_calling_agent(peer, message)]
    readable_ids = find_readable_ids(peer, messages)
    if session_id == UNREGISTERED:  # Only registered sessions inherit each other's questions.
        inherited = [message for message in messages if message.asker_id]
        readable_ids -= {message.id for message in inherited} - find_allowed_ids(
            peer, Action.SHOW_TEXT, inherited
        )
    return [message for message in messages if message.id in readable_ids]


def exclude_other_sessions(
    peer: LocalPeer, messages: Iterable[StoredMessage]
) -> list[StoredMessage]:
    """Return the messages that are neither for the user nor for another agent than the caller."""
    route_messages(peer)
    other_ids = {session.id for session in list_live_sessions(peer.home)} - {peer.caller.session_id}
    reserved_ids = {
        message.id
        for message in list_assigned_messages(peer.home, UNREGISTERED)
        if not is_for_calling_agent(peer, message)
    }
    return [
        message
        for message in messages
        if message.id not in reserved_ids
        if peer.home[AgentSessionStore].get_receiver_id(message.id) not in other_ids
    ]


def belongs_to_caller(peer: LocalPeer, message: StoredMessage, parent_id: str | None) -> bool:
    """Return whether the calling agent may fetch a direct message by its id (SESS-12).

    A direct message belongs to the sessions that sent and received it, and to their successors. The
    user's own messages, and the replies to them, belong to no session.

    Args:
        peer: The local peer.
        message: The item.
        parent_id: The id of the item that it replies to, or None.
    """
    session_id = peer.caller.session_id or UNREGISTERED
    store = peer.home[AgentSessionStore]
    if store.get_sender_id(message.id) == session_id:
        return True
    is_waiting = False
    if message.read_at is None and (message.is_internal or not message.is_local):
        if any(unread.id == message.id for unread in list_unread_messages(peer, session_id)):
            return True
        is_waiting = any(unread.id == message.id for unread in store.list_unread())
    owner_ids = [store.get_sender_id(message.id)]
    if not is_waiting:
        asker_id = store.get_sender_id(parent_id) if parent_id else None
        owner_ids.append(store.get_receiver_id(message.id) or asker_id)
    owners = [owner for owner_id in owner_ids if owner_id and (owner := store.get(owner_id))]
    if not owners and not is_waiting:
        is_private = message.is_local or message.is_internal or parent_id is not None
        head = load_readable_head(message)
        if head and head.to_session in PROGRAM_NAMES and not message.is_local:
            return head.to_session == get_agent_name(peer.caller)
        return session_id in owner_ids or not is_private
    live_sessions = list_live_sessions(peer.home)
    successors = [find_successor(owner, live_sessions) for owner in owners]
    return any((session.id if session else UNREGISTERED) == session_id for session in successors)


def mark_shown(peer: LocalPeer, session_id: int, item_ids: Collection[str]) -> None:
    """Record that a session was given the whole text of messages, which then cannot wake it."""
    if item_ids:
        with peer.home.db.atomic():
            peer.home[AgentSessionStore].mark_shown(item_ids, session_id)


def mark_shown_as_read(peer: LocalPeer, session_id: int) -> None:
    """Mark the messages that were shown to a session as read."""
    row_ids = [
        message.row_id
        for message in peer.home[AgentSessionStore].list_unread()
        if message.shown_to == session_id
    ]
    if row_ids:
        with peer.home.db.atomic(durable=True):
            peer.home.messages.mark_read(row_ids, peer.clock.wall_ms())
