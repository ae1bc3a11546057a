"""Admit the commands of the agents of tasks, and run the MCP server of a session."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.interfaces.api.hooks import CommandHooks

if TYPE_CHECKING:
    from peer.interfaces.api.peer import Peer
    from peer.interfaces.locator import Locator


class CodingCommandHooks(CommandHooks):
    """The part of tasks and sessions in the commands of the core."""

    def admits_caller(self, peer: Peer, attempt_id: str) -> bool:
        """Refuse an isolated agent."""
        from peer.coding.tasks.policy.permissions import check_calling_task

        check_calling_task(peer.local, attempt_id)
        return True

    def serve_session(self, locator: Locator) -> bool:
        """Run the server, and register its session."""
        from peer.coding.sessions.tools.stdio import serve_session

        serve_session(locator)
        return True
