"""Build the MCP servers, and start them on stdin and stdout or in a turn's process.

An agent that takes a turn gets the tools in `turn_tools`. Extensions add to those, and supply all
tools of other callers; see `toolbox`. Only the servers of sessions and tasks use the MCP SDK, which
is slow to import and therefore loaded when one of them is built.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from typing import TYPE_CHECKING

from peer.engines.connect.environment import repair_forwarded_variables
from peer.home.caller import TASK_VARIABLE, TURN_VARIABLE, UNREGISTERED, act_for_turn, get_turn_path
from peer.home.extension_points import ExtensionPoint, list_hooks
from peer.interfaces.api.hooks import CommandHooks
from peer.interfaces.formatting import output
from peer.interfaces.locator import Locator
from peer.interfaces.mcp import turn_tools
from peer.interfaces.mcp.operation_tools import list_operation_handlers
from peer.interfaces.mcp.runner import ToolRunner
from peer.interfaces.mcp.toolbox import Toolbox
from peer.interfaces.mcp.turn_server import TurnServer
from peer.interfaces.operation import ServerKind
from peer.platform import relay
from peer.platform.terminal import is_terminal
from soma_protocol.errors import UsageError

if TYPE_CHECKING:
    from mcp.server import MCPServer

    from peer.agents.runner.context import RunningTurn


SHUTDOWN_TIMEOUT_S = 2
_RELAY_FILE = "tools.address"  # In the turn's directory.
_TOOLS = ExtensionPoint[Callable[[Toolbox], None]]("tools")


def serve_stdio(locator: Locator) -> None:
    """Serve MCP requests on stdin and stdout until the client disconnects."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Otherwise the SDK runs until stdin is closed.
    if turn_path := get_turn_path():  # The turn's command is an agent program.
        server = build_turn_server(locator, turn_path)
        announce_start()
        server.serve(sys.stdin.buffer, relay.write_output)
        return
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
    """Build the MCP server for the selected peer's session, or for the task in the environment.

    Args:
        locator: Selects the peer.
        get_session_id: Returns the id of the server's session, or `UNREGISTERED`.

    Raises:
        UsageError: No extension has tools for this caller.
    """
    kind = _get_server_kind()
    if kind not in _TOOLS.list_names():
        raise UsageError(
            f"the tools of a {kind} need the coding tools, which are not installed",
            "install them, or remove the server `peer` from your agent program",
        )
    toolbox = Toolbox(locator, ToolRunner(locator, get_session_id))
    if kind == "session":  # The tools of a task depend on its rights, which its extension knows.
        toolbox.add(*list_operation_handlers(kind))
    else:
        repair_forwarded_variables()
    for add_tools in _TOOLS.load_all(kind):
        add_tools(toolbox)
    return toolbox.build_server()


def build_turn_server(
    locator: Locator, turn_path: str, turn: RunningTurn | None = None
) -> TurnServer:
    """Build the server for the selected agent's turn, given the turn's value of PEER_TURN.

    `turn` is given in the turn's own process.
    """
    toolbox = Toolbox(locator, ToolRunner(locator))
    toolbox.runner.reopen_agent = turn.reopen_agent if turn else None
    with act_for_turn(turn_path), toolbox.runner.lend_peer(turn.peer) if turn else nullcontext():
        try:
            _add_turn_tools(toolbox, os.path.dirname(turn_path))
        finally:
            toolbox.runner.close_peer()
    return TurnServer(toolbox, turn_path)


def load_turn_tools() -> None:
    """Import the code of a turn's tools, for a process from which turns are forked."""
    list_operation_handlers("turn")
    _TOOLS.load_all("turn")


def _add_turn_tools(toolbox: Toolbox, turn_folder: str) -> None:
    toolbox.add(*turn_tools.list_handlers(toolbox.runner.get_peer()))
    if toolbox.agent_config.reads_web:
        toolbox.add(turn_tools.read_page)
    if connections := toolbox.agent_config.connections:
        from peer.interfaces.mcp.connection_tools import add_connection_tools

        toolbox.add(turn_tools.withdraw_call)
        add_connection_tools(toolbox, turn_folder, connections)
    repair_forwarded_variables()
    for add_tools in _TOOLS.load_all("turn"):
        add_tools(toolbox)


@contextmanager
def serve_turn(turn: RunningTurn) -> Iterator[str]:
    """Serve a turn's tools from this process, until the block ends.

    Yields:
        The file with the server's address, for `peer.platform.relay`. It lies in the turn's private
        directory, so a relay must run outside the sandbox.

    Raises:
        OSError: The server cannot listen.
    """
    locator, turn_path = Locator(environment=turn.variables), turn.variables[TURN_VARIABLE]
    if turn.is_restricted:
        server = TurnServer(Toolbox(locator, ToolRunner(locator)), turn_path)  # It has no tool.
    else:
        server = build_turn_server(locator, turn_path, turn)
    path = os.path.join(turn.folder, _RELAY_FILE)
    with relay.serve_relays(path, server.serve):
        yield path


def _get_server_kind() -> ServerKind:
    return "task" if os.environ.get(TASK_VARIABLE) else "session"
