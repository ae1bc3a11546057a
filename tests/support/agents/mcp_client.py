"""An in-process MCP client for testing the tools that `peer mcp` offers."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import click
import pytest

from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.mcp.main import build_server
from tests.support.peer_cli import PeerCli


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


def run_async(scenario: Callable[[], Awaitable[None]]) -> None:
    """Run an asynchronous test scenario to completion."""
    anyio = pytest.importorskip("anyio")
    pytest.importorskip("mcp")
    anyio.run(scenario)


async def list_tool_names(client: McpClient) -> set[str]:
    """Return the names of the tools that the server offers."""
    return {tool.name for tool in (await client.client.list_tools()).tools}
