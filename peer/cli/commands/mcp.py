"""`peer mcp`: run the MCP server."""

from __future__ import annotations

import click

from peer.agents.connect.environment import repair_forwarded_variables
from peer.cli.invocation import Invocation
from peer.cli.options import PeerCommand
from peer.integrations.mcp.main import serve_stdio


@click.command(cls=PeerCommand, examples=["peer mcp --as core"])
def command(invocation: Invocation) -> None:
    """Run an MCP server for an agent on stdin and stdout.

    A Model Context Protocol client starts this command. The tools let the agent exchange messages,
    search knowledge and manage tasks as this peer.
    """
    repair_forwarded_variables()
    serve_stdio(invocation)
