"""Start the MCP server on stdin and stdout.

An agent that takes a turn gets the tools in `turn_tools`. Extensions add to those, and supply all
tools of other callers; see `toolbox`. The MCP SDK is slow to import, so it is loaded only when a
server is built.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING

from peer.home.caller import (
    TASK_VARIABLE,
    TURN_VARIABLE,
    UNREGISTERED,
)
from peer.home.extension_points import ExtensionPoint, list_hooks
from peer.interfaces.api.hooks import CommandHooks
from peer.interfaces.formatting import output
from peer.interfaces.locator import Locator
from peer.interfaces.mcp import turn_tools
from peer.interfaces.mcp.connection_tools import add_connection_tools
from peer.interfaces.mcp.operation_tools import list_operation_handlers
from peer.interfaces.mcp.runner import ToolRunner
from peer.interfaces.mcp.toolbox import Toolbox
from peer.interfaces.operation import ServerKind
from peer.platform.terminal import is_terminal
from soma_protocol.errors import UsageError

if TYPE_CHECKING:
    from mcp.server import MCPServer


SHUTDOWN_TIMEOUT_S = 2
_TOOLS = ExtensionPoint[Callable[[Toolbox], None]]("tools")


def serve_stdio(locator: Locator) -> None:
    """Serve MCP requests on stdin and stdout until the client disconnects."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Otherwise the SDK runs until stdin is closed.
    candidates = list_hooks(CommandHooks) if _get_server_kind() == "session" else ()
    if not any(hooks.serve_session(locator) for hooks in candidates):
        run_server(locator)
    threads = [thread for thread in threading.enumerate() if thread is not threading.main_thread()]
    for thread in threads:
        thread.join(0 if thread.daemon else SHUTDOWN_TIMEOUT_S)
    if any(thread.is_alive() and not thread.daemon for thread in threads):
        os._exit(0)  # A call that hangs on the shared folder would block the exit.


def run_server(locator: Locator) -> None:
    """Build a server, and run it on stdin and stdout."""
    server = build_server(locator)
    announce_start()
    server.run("stdio")


def announce_start() -> None:
    """Tell a user who has started the server in a terminal that it waits for a client."""
    if is_terminal(sys.stdin):
        output.print_note("waiting for an MCP client on stdin; press Ctrl-C to stop")


def build_server(
    locator: Locator, get_session_id: Callable[[], int] = lambda: UNREGISTERED
) -> MCPServer:
    """Build the MCP server for the selected peer, or for the task or turn in the environment.

    Args:
        locator: Selects the peer.
        get_session_id: Returns the id of the server's session, or `UNREGISTERED`.

    Raises:
        UsageError: No extension has tools for this caller.
    """
    kind = _get_server_kind()
    if kind != "turn" and kind not in _TOOLS.list_names():
        raise UsageError(f"no extension supplies the tools of a {kind}; install one that does")
    toolbox = Toolbox(locator, ToolRunner(locator, get_session_id))
    if kind != "task":  # The tools of a task depend on its rights, which its extension knows.
        toolbox.add(*list_operation_handlers(kind))
    if kind == "turn":
        toolbox.add(*turn_tools.list_handlers(toolbox.runner.get_peer()))
        if toolbox.agent_config.reads_web:
            toolbox.add(turn_tools.read_page)
        if connections := toolbox.agent_config.connections:
            add_connection_tools(toolbox, os.path.dirname(os.environ[TURN_VARIABLE]), connections)
    for add_tools in _TOOLS.load_all(kind):
        add_tools(toolbox)
    return toolbox.build_server()


def _get_server_kind() -> ServerKind:
    if os.environ.get(TURN_VARIABLE):
        return "turn"
    return "task" if os.environ.get(TASK_VARIABLE) else "session"
