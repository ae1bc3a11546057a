"""Fetch the news about sessions for a command, and run their MCP server."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from peer.extensions.sessions.storage.presence import PresenceStore
from peer.interfaces.api.hooks import CommandHooks
from peer.kernel.tick.receiving import fetch_presence
from soma_protocol.errors import HomeError

if TYPE_CHECKING:
    from peer.interfaces.api.peer import Peer
    from peer.interfaces.locator import Locator


class SessionCommandHooks(CommandHooks):
    """The hooks of this extension."""

    def fetch_updates(self, peer: Peer, *, is_repeat: bool) -> None:
        """Read the heartbeats, because other machines' sessions would time out between ticks."""
        if is_repeat and peer.home[PresenceStore].list_remote_peers():
            with suppress(HomeError):  # An agent's sandbox can read the home, but not write to it.
                fetch_presence(peer.local)

    def serve_session(self, locator: Locator) -> bool:
        """Run the server, and register its session."""
        from peer.extensions.sessions.tools.stdio import serve_session

        serve_session(locator)
        return True
