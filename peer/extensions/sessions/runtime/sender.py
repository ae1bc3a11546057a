"""Describe the sender of a message in its head, and record the messages that agents send."""

from __future__ import annotations

from typing import NamedTuple

from peer.extensions.sessions.settings import SESSIONS
from peer.extensions.sessions.storage.agent_sessions import AgentSessionStore
from peer.kernel.base.agent_config import is_agent_home
from peer.kernel.base.caller import TURN_PROGRAM, get_agent_name
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.repository import find_repository


class SenderFields(NamedTuple):
    """The fields of `ItemHead` that describe the sender. None leaves a field out."""

    from_session: str | None = None
    repository: str | None = None
    wake_depth: int | None = None
    agent: str | None = None


def describe_sender(peer: LocalPeer, *, is_message: bool) -> SenderFields:
    """Return the fields of the caller's items. A turn gives each one its depth in the chain."""
    if is_agent_home(peer.home) and get_agent_name(peer.caller):
        turn = peer.home.turns.get_last_turn()
        return SenderFields(wake_depth=turn.depth if turn else None, agent=TURN_PROGRAM)
    fields = _describe_session(peer) if is_message else SenderFields()
    return fields._replace(agent=get_agent_name(peer.caller) or None)


def _describe_session(peer: LocalPeer) -> SenderFields:
    """Return the session, repository and wake depth of the caller's messages (SESS-9)."""
    caller = peer.caller
    if caller.task is not None:
        return SenderFields(wake_depth=caller.task.wake_depth or None)
    is_public = peer.settings[SESSIONS].publish == "yes"
    session = peer.home[AgentSessionStore].get(caller.session_id) if caller.session_id else None
    if session is not None:
        name = session.repository if is_public else ""
        return SenderFields(session.name, name or None, session.wake_depth or None)
    repository = find_repository(caller.directory) if is_public and caller.directory else None
    return SenderFields(repository=repository.name if repository else None)


def record_sent(peer: LocalPeer, item_id: str, kind: str, sender: SenderFields) -> None:
    """Have replies to an item return to the calling agent, if any. Call inside a transaction.

    Args:
        peer: The sender.
        item_id: The item's id.
        kind: Its kind.
        sender: The fields that it carries.
    """
    session_id = peer.caller.session_id
    if session_id is not None:
        depth = sender.wake_depth or 0
        peer.home[AgentSessionStore].add_sent(item_id, session_id, depth, kind == "question")
