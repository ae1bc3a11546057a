"""`peer mcp`: tools for an agent."""

from __future__ import annotations

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output


@click.command(epilog=output.format_examples("peer mcp --as core"))
@common_options
def command(invocation: Invocation) -> None:
    """Serve an agent as an MCP server on stdin and stdout.

    A client of the Model Context Protocol starts it. Its tools send, read, answer, ask, share and
    recall as this peer.
    """
    from peer.integrations.mcp.server import serve_stdio

    serve_stdio(invocation)
