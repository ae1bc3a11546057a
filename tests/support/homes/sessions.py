"""Read and modify a home's sessions, besides the core's data."""

from __future__ import annotations

from peer.coding.sessions.storage.agent_sessions import AgentSession, AgentSessionStore
from tests.support.homes import *  # noqa: F403
from tests.support.homes._base import HomeOwner, _get_home


def list_stuck_sessions(owner: HomeOwner) -> list[AgentSession]:
    """Return the stuck sessions that need the user, ended or not."""
    return _get_home(owner)[AgentSessionStore].list_stuck()


def dismiss_session_alert(owner: HomeOwner, session_id: int) -> None:
    """End the report of a stuck session, as a handoff does."""
    home = _get_home(owner)
    with home.db.atomic():
        home[AgentSessionStore].dismiss_alert(session_id)


def set_wake_depth(owner: HomeOwner, session_id: int, wake_depth: int) -> None:
    """Mark a session's turn as started by a message, or with 0 by its user."""
    home = _get_home(owner)
    with home.db.atomic():
        home[AgentSessionStore].update(session_id, {"wake_depth": wake_depth})
