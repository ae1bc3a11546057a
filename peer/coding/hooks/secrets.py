"""Tell the detector of secrets in which repository a session works."""

from __future__ import annotations

from peer.coding.sessions.storage.agent_sessions import AgentSessionStore
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretHooks


class CodingSecretHooks(SecretHooks):
    """The directory of a session, which its shell or its MCP server may have left."""

    def list_directories(self, peer: LocalPeer) -> list[str]:
        """Return the directory in which the calling session was opened."""
        sessions = peer.home[AgentSessionStore].list_open()
        return [session.root for session in sessions if session.id == peer.caller.session_id]
