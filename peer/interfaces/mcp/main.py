"""Start the MCP server on stdin and stdout.

An interactive session gets the tools in `server`. An agent that runs a task gets those in
`task_tools` instead, and one that takes a turn those in `turn_tools`. The MCP SDK is slow to
import, so it is loaded only when a server is built.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from peer.extensions.engines.base.waker import Waker, create_waker
from peer.extensions.engines.gateway.gateway_client import GatewayMiddleware
from peer.extensions.sessions.hooks.watcher import SessionWatcher
from peer.extensions.sessions.tools.middleware import WakerMiddleware
from peer.extensions.sessions.tools.server import build_session_server
from peer.extensions.tasks.tools import task_tools
from peer.interfaces.formatting import output
from peer.interfaces.locator import Locator
from peer.interfaces.mcp import turn_tools
from peer.kernel.base.caller import (
    GATEWAY_VARIABLE,
    PROGRAM_VARIABLE,
    TASK_VARIABLE,
    TURN_VARIABLE,
    UNREGISTERED,
)
from peer.kernel.base.version import VERSION
from peer.kernel.platform.system import list_stop_signals
from peer.kernel.platform.terminal import is_terminal

if TYPE_CHECKING:
    from mcp.server import MCPServer


SHUTDOWN_TIMEOUT_S = 2


def serve_stdio(locator: Locator) -> None:
    """Serve MCP requests on stdin and stdout until the client disconnects."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Otherwise the SDK runs until stdin is closed.
    waker = None
    if not (os.environ.get(TASK_VARIABLE) or os.environ.get(TURN_VARIABLE)):
        waker = create_waker(os.environ.get(PROGRAM_VARIABLE, ""), locator.identity()[0])
    with _watch_session(locator, waker) as watcher:
        server = build_server(locator, watcher.get_session_id) if watcher else build_server(locator)
        if waker is not None:
            server.middleware.append(WakerMiddleware(waker))
        if is_terminal(sys.stdin):
            output.print_note("waiting for an MCP client on stdin; press Ctrl-C to stop")
        if watcher is not None:
            watcher.allow_waking()
        if waker is None or waker.has_own_process:
            server.run("stdio")
        else:
            _serve_with_handshake(server)
    threads = [thread for thread in threading.enumerate() if thread is not threading.main_thread()]
    for thread in threads:
        thread.join(0 if thread.daemon else SHUTDOWN_TIMEOUT_S)
    if any(thread.is_alive() and not thread.daemon for thread in threads):
        os._exit(0)  # A call that hangs on the shared folder would block the exit.


def _serve_with_handshake(server: MCPServer) -> None:
    """Serve only the protocol versions that begin with a handshake.

    Codex shares a server of the stateless version among all sessions in a directory, but each
    session needs its own watcher. The SDK has no public way to turn that version off.
    """
    from anyio import run
    from mcp.server.runner import serve_loop
    from mcp.server.stdio import stdio_server

    async def serve() -> None:
        async with stdio_server() as (read_stream, write_stream), write_stream:
            await serve_loop(server._lowlevel_server, read_stream, write_stream, lifespan_state={})

    run(serve)


@contextmanager
def _watch_session(locator: Locator, waker: Waker | None) -> Iterator[SessionWatcher | None]:
    """Run and yield the session's watcher, or yield None if no agent program started the server."""
    if waker is None:
        yield None
        return
    watcher = SessionWatcher(locator, waker)

    def end_session(signal_number: int, frame: object) -> None:
        watcher.stop()
        signal.signal(signal_number, signal.SIG_DFL)
        signal.raise_signal(signal_number)

    watcher.start()
    # Programs end their servers with a signal. Other peers should learn at once that it has gone.
    for number in list_stop_signals():
        signal.signal(number, end_session)
    try:
        yield watcher
    finally:
        watcher.stop()


def build_server(
    locator: Locator, get_session_id: Callable[[], int] = lambda: UNREGISTERED
) -> MCPServer:
    """Build the MCP server for the selected peer, or for the task or turn in the environment.

    Args:
        locator: Selects the peer.
        get_session_id: Returns the id of the server's session, or `UNREGISTERED`.
    """
    from mcp.server import MCPServer

    if os.environ.get(TURN_VARIABLE):
        name = "peer"
        instructions = ""
        tools = turn_tools.build_turn_tools(locator)
    elif name := os.environ.get(TASK_VARIABLE, ""):
        instructions = task_tools.INSTRUCTIONS
        tools = task_tools.build_task_tools(locator, name)
    else:
        return build_session_server(locator, get_session_id)
    address = os.environ.get(GATEWAY_VARIABLE)
    gateway = GatewayMiddleware(address) if address else None
    instructions += gateway.instructions if gateway else ""
    server = MCPServer(
        name, instructions=instructions or None, tools=tools, version=VERSION, log_level=None
    )
    if gateway:
        server.middleware.append(gateway)
    return server
