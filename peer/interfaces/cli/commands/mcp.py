"""`peer mcp`: run the MCP server."""

from __future__ import annotations

import click

from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.mcp.main import serve_stdio


@click.command(cls=PeerCommand, callers=("agent",), examples=["peer mcp --as core"])
def command(invocation: Invocation) -> None:
    """Run an MCP server for an agent on stdin and stdout.

    Note: A Model Context Protocol client starts this command. The tools let the agent exchange
    messages, search knowledge and manage tasks as this peer.
    """
    serve_stdio(invocation)
