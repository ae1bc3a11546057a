"""Fetch the news about sessions for a command, and run their MCP server."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.interfaces.api.hooks import CommandHooks

if TYPE_CHECKING:
    from peer.interfaces.locator import Locator


class SessionCommandHooks(CommandHooks):
    """The hooks of this extension."""

    def serve_session(self, locator: Locator) -> bool:
        """Run the server, and register its session."""
        from peer.coding.sessions.tools.stdio import serve_session

        serve_session(locator)
        return True
