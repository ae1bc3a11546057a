"""Start the MCP server on stdin and stdout.

An interactive session gets the tools in `server`. An agent that runs a task gets those in
`task_tools` instead. The MCP SDK is slow to import, so it is loaded only when a server is built.
"""

from __future__ import annotations

import os
import sys
import threading
from signal import SIG_DFL, SIGINT, signal
from typing import TYPE_CHECKING

from peer.core.version import VERSION
from peer.formatting import output
from peer.integrations.mcp import task_tools
from peer.integrations.mcp.server import build_session_server
from peer.locator import Locator
from peer.platform.terminal import is_terminal
from peer.tasks.environment import TASK_VARIABLE

if TYPE_CHECKING:
    from mcp.server import MCPServer


SHUTDOWN_TIMEOUT_S = 2


def serve_stdio(locator: Locator) -> None:
    """Serve MCP requests on stdin and stdout until the client disconnects."""
    server = build_server(locator)
    if is_terminal(sys.stdin):
        output.print_note("waiting for an MCP client on stdin; press Ctrl-C to stop")
    signal(SIGINT, SIG_DFL)  # Otherwise the SDK keeps running until stdin is closed.
    server.run("stdio")
    threads = [thread for thread in threading.enumerate() if thread is not threading.main_thread()]
    for thread in threads:
        thread.join(0 if thread.daemon else SHUTDOWN_TIMEOUT_S)
    if any(thread.is_alive() and not thread.daemon for thread in threads):
        os._exit(0)  # A call that hangs on the shared folder would block the exit.


def build_server(locator: Locator) -> MCPServer:
    """Build the MCP server for the selected peer, or for the task that PEER_TASK names."""
    from mcp.server import MCPServer

    if attempt := os.environ.get(TASK_VARIABLE):
        tools = task_tools.build_task_tools(locator, attempt)
        return MCPServer(
            attempt,
            instructions=task_tools.INSTRUCTIONS,
            tools=tools,
            version=VERSION,
            log_level=None,
        )
    return build_session_server(locator)
