"""Prepare the MCP server that an engine starts for a turn or a task."""

from __future__ import annotations

import os

from peer.extensions.engines.connect.environment import repair_forwarded_variables
from peer.extensions.engines.gateway.gateway_client import GatewayMiddleware
from peer.home.caller import GATEWAY_VARIABLE
from peer.interfaces.mcp.toolbox import Toolbox


def add_tools(toolbox: Toolbox) -> None:
    """Repair the variables that the engine has forwarded, and add the tools of any gateway."""
    repair_forwarded_variables()
    if address := os.environ.get(GATEWAY_VARIABLE):
        gateway = GatewayMiddleware(address)
        toolbox.instructions += gateway.instructions
        toolbox.finishers.append(lambda server: server.middleware.append(gateway))
