"""Prepare the MCP server that an engine starts for a turn or a task."""

from __future__ import annotations

from peer.engines.connect.environment import repair_forwarded_variables
from peer.interfaces.mcp.toolbox import Toolbox


def add_tools(toolbox: Toolbox) -> None:
    """Add nothing, but repair the variables that the engine has forwarded."""
    repair_forwarded_variables()
