"""An in-process MCP client of a registered session."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from typing import Any

import click

from peer import Peer
from peer.coding.sessions.runtime.registry import SessionLock, register_session
from peer.coding.sessions.runtime.waking import END_OF_TURN, claim_wake
from peer.home.caller import Caller
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.mcp.main import build_server
from tests.support.agents.mcp_client import McpClient
from tests.support.peer_cli import PeerCli

_RUN_NUMBERS = count()


class SessionClient(McpClient):
    """An MCP client of a registered session.

    Attributes:
        peer: An open peer that acts for the same session, as its hooks and shell commands do.
        lock: Releasing it kills the session.
    """

    def __init__(self, client: Any, peer: Peer, lock: SessionLock) -> None:
        super().__init__(client)
        self.peer = peer
        self.lock = lock

    def claim_wake_notice(self) -> str | None:
        """Return the notice that would continue the session's turn now, or None."""
        wake = claim_wake(self.peer.local, self.lock.session_id, END_OF_TURN)
        return wake and wake.notice


@asynccontextmanager
async def connect_session(
    peer: PeerCli, name: str, directory: Path
) -> AsyncIterator[SessionClient]:
    """Register a session of the peer `name` in a directory, and yield a client of its server."""
    from mcp import Client

    invocation = Invocation(home=str(peer.home), network=None, name=name, json=False)
    with Peer.open(home=str(peer.home), name=name) as opened:
        instance = f"run-{next(_RUN_NUMBERS)}"
        lock = register_session(opened.local, "claude", str(directory), instance, unattended=False)
        assert lock is not None
        opened.caller = Caller(lock.session_id, str(directory))
        with click.Context(click.Command("mcp")):
            server = build_server(invocation, lambda: lock.session_id)
        try:
            async with Client(server) as client:
                yield SessionClient(client, opened, lock)
        finally:
            lock.release()
