"""The places at which a command calls extensions."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from peer.interfaces.api.peer import Peer
    from peer.interfaces.locator import Locator


class CommandHooks:
    """An extension's part in the commands of the core."""

    def admits_caller(self, peer: Peer, attempt_id: str) -> bool:
        """Return whether it runs the attempt in `PEER_TASK`, whose agent may then use commands.

        Raises:
            HumanNeededError: That agent may not, for the given reason.
        """
        return False

    def serve_session(self, locator: Locator) -> bool:
        """Run the MCP server of a session on stdio, or return False to leave that to the core."""
        return False
