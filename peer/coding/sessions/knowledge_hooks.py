"""Tell shared knowledge where a calling session works, and for whom."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.knowledge.hooks import CallerContext, KnowledgeHooks

if TYPE_CHECKING:
    from peer.home.caller import Caller
    from peer.home.storage import Home


class SessionKnowledgeHooks(KnowledgeHooks):
    """The additions of sessions."""

    def describe_caller(self, home: Home, caller: Caller) -> CallerContext | None:
        """Describe a registered session. One that another peer has woken acts for that peer."""
        from peer.coding.sessions.storage.agent_sessions import AgentSessionStore

        session = home[AgentSessionStore].get(caller.session_id or 0)
        return CallerContext(session.root, not session.wake_depth) if session else None
