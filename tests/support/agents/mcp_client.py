"""An in-process MCP client for testing the tools that `peer mcp` offers."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from typing import Any

import click
import pytest

from peer import Peer
from peer.extensions.sessions.runtime.registry import SessionLock, register_session
from peer.extensions.sessions.runtime.waking import END_OF_TURN, claim_wake
from peer.home.caller import Caller
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.mcp.main import build_server
from tests.support.peer_cli import PeerCli

_RUN_NUMBERS = count()


class McpClient:
    """A wrapper that calls an MCP tool, checks its error flag and returns its text."""

    def __init__(self, client: Any) -> None:
        self.client = client

    async def __call__(self, tool: str, *, fails: bool = False, **arguments: Any) -> str:
        answer = await self.client.call_tool(tool, arguments)
        text = "\n".join(part.text for part in answer.content)
        assert answer.is_error == fails, text
        return text


def parse_sent_id(result: str) -> str:
    """Return the message's id from the result of `send_message` or `reply`."""
    return result.partition("; id ")[2].split()[0]


@asynccontextmanager
async def connect_mcp(peer: PeerCli, name: str) -> AsyncIterator[McpClient]:
    """Start an in-process MCP server for the peer `name` and yield a client connected to it."""
    from mcp import Client

    invocation = Invocation(home=str(peer.home), network=None, name=name, json=False)
    with click.Context(click.Command("mcp")):
        server = build_server(invocation)
    async with Client(server) as client:
        yield McpClient(client)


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


def run_async(scenario: Callable[[], Awaitable[None]]) -> None:
    """Run an asynchronous test scenario to completion."""
    anyio = pytest.importorskip("anyio")
    pytest.importorskip("mcp")
    anyio.run(scenario)


async def list_tool_names(client: McpClient) -> set[str]:
    """Return the names of the tools that the server offers."""
    return {tool.name for tool in (await client.client.list_tools()).tools}
