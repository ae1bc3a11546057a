"""`peer mcp`: run the MCP server."""

from __future__ import annotations

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output
from peer.integrations.mcp.main import serve_stdio


@click.command(epilog=output.format_examples("peer mcp --as core"))
@common_options
def command(invocation: Invocation) -> None:
    """Run an MCP server for an agent on stdin and stdout.

    A Model Context Protocol client starts this command. The tools let the agent exchange messages,
    search knowledge and manage tasks as this peer.
    """
    serve_stdio(invocation)
