"""Report the sessions that are stuck."""

from __future__ import annotations

from collections.abc import Iterator

from peer.coding.sessions.runtime.presence import list_cluster_sessions
from peer.coding.sessions.runtime.registry import (
    list_unrecorded_deaths,
)
from peer.coding.sessions.storage.agent_sessions import AgentSession, AgentSessionStore
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.interfaces.views.models import make_action_item
from peer.trust.policy import list_own_machines
from soma_protocol.records import replace

_STUCK_TEXTS = {
    "waiting": "is waiting for your permission or answer",
    "limited": "stopped at its usage limit",
    "dead": "ended in the middle of a turn",
}


def list_stuck_session_items(peer: LocalPeer) -> Iterator[ActionItem]:
    """Yield an item for each stuck session of the user.

    Only a session's own peer notifies, because a heartbeat can show a state that has passed.
    """
    home = peer.home
    stuck = (*home[AgentSessionStore].list_stuck(), *list_unrecorded_deaths(home))
    for session in {session.id: session for session in stuck}.values():
        address = f"{peer.name}/{session.name}"
        text = f"the {session.program} session {address} {_STUCK_TEXTS[session.stuck]}"
        remedy = _advise(session.stuck, peer.name, _format_continuation(peer, session))
        is_due = session.alert_at is not None and session.alert_at <= peer.clock.wall_ms()
        item = make_action_item(peer, "stuck_session", address, text, remedy, session.stuck_at or 0)
        yield item if is_due else replace(item, severity="warn")
    for other in list_cluster_sessions(peer):
        if other.stuck_at is None or other.peer == peer.name:
            continue
        if other.peer in list_own_machines(peer):
            text = f"the {other.program} session {other.address} {_STUCK_TEXTS[other.state]}"
            command = _suggest_continuation(other.name) if other.repository else ""
            remedy = _advise(other.state, other.peer, command)
            item = make_action_item(
                peer, "stuck_session", other.address, text, remedy, other.stuck_at, "warn"
            )
            yield replace(item, sender=other.peer)


def _format_continuation(peer: LocalPeer, session: AgentSession) -> str:
    """Return the command that continues a local session, or "" outside a repository."""
    if not session.repository:
        return ""
    namesake = peer.home[AgentSessionStore].find_by_name(session.name)
    if namesake is not None and namesake.id != session.id:
        return f"{_suggest_continuation(None)} in {session.root}"
    return _suggest_continuation(session.name)


def _suggest_continuation(name: str | None) -> str:
    """Return the command that hands off a session. None stands for that of the directory."""
    return f"`peer handoff --session {name}`" if name else "`peer handoff`"


def _advise(reason: str, machine: str, command: str) -> str:
    advice = {
        "waiting": "answer in its terminal",
        "limited": "continue it once the limit resets",
        "dead": "resume it in its program",
    }[reason]
    return f"on {machine}, {advice}" + (f", or run {command}" if command else "")
