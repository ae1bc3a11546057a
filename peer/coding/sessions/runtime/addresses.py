"""Resolve the names of sessions and programs among a message's recipients.

The name of a program that is connected here stands for `THIS_PEER/PROGRAM`, even if a member has
the same name.
"""

from __future__ import annotations

from peer.coding.sessions.runtime.presence import list_cluster_sessions
from peer.coding.sessions.runtime.registry import list_live_sessions
from peer.coding.sessions.storage.agent_sessions import AgentSessionStore
from peer.engines.state_keys import CONNECTED_PROGRAMS
from peer.home.agent_programs import PROGRAM_NAMES
from peer.home.local_peer import LocalPeer
from peer.trust.policy import Action, allows
from soma_protocol.errors import NotFoundError, UsageError


def resolve_local_session(peer: LocalPeer, text: str) -> str | None:
    """Return the local program or session that `PROGRAM` or `THIS_PEER/SESSION` names, or None."""
    _, slash, session = text.partition("/")
    if not slash:
        return text if _is_local_program(peer, text) else None
    _check_local_session(peer, session)
    return session


def advise_on_address(peer: LocalPeer, address: str) -> str | None:
    """Return a warning for a `PEER/SESSION` that is not open, or advice for an unknown peer."""
    name, slash, session_name = address.partition("/")
    if not slash and name in PROGRAM_NAMES:
        return (
            f"for a task, use `--engine {name}`; for a message, use PEER/{name} or run "
            f"`peer connect {name}`"
        )
    sessions = list_cluster_sessions(peer)
    if not slash:
        matches = " or ".join(each.address for each in sessions if each.name == name.lower())
        return f"to reach the session of that name, use {matches}" if matches else None
    if any(each.peer == name and session_name in (each.name, each.program) for each in sessions):
        return None
    if session_name in PROGRAM_NAMES:
        return f"{address} is not known to be open, so the message waits for its next session"
    return f"{address} is not known to be open, so another session may get the message"


def _is_local_program(peer: LocalPeer, name: str) -> bool:
    """Return whether an agent program is connected to the local peer, or has a session there."""
    return name in PROGRAM_NAMES and (
        name in (peer.home.state.get(CONNECTED_PROGRAMS) or "").split()
        or any(session.program == name for session in peer.home[AgentSessionStore].list_open())
    )


def refuse_guest_with_program_name(peer: LocalPeer, name: str) -> None:
    """Raise `UsageError` if the sender may mean a local agent, but would reach a guest."""
    if name not in PROGRAM_NAMES or allows(peer, Action.SHOW_TEXT, name):
        return
    if peer.caller.is_agent or peer.home.state.get(CONNECTED_PROGRAMS):
        raise UsageError(
            f"{name} is a guest, not your agent; connect your agent with `peer connect {name}`, "
            f"or address the guest as {peer.full_address(name)}"
        )


def _check_local_session(peer: LocalPeer, name: str) -> None:
    """Check that a name is that of a connected program, or of another live local session."""
    if _is_local_program(peer, name):
        return
    if name in PROGRAM_NAMES:
        raise NotFoundError(f"{name} is not connected here; run `peer connect {name}`")
    session_ids = {session.name: session.id for session in list_live_sessions(peer.home)}
    if name not in session_ids:
        raise NotFoundError(
            f"{peer.name} has no open session named {name}; list the sessions with `peer agent "
            "sessions`"
        )
    if session_ids[name] == peer.caller.session_id:
        raise UsageError(
            f"{peer.name}/{name} is this session; choose another one from `peer agent sessions`"
        )
