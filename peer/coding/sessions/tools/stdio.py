"""Run the MCP server of an interactive session, together with the session's watcher."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from peer.coding.sessions.hooks.watcher import SessionWatcher
from peer.coding.sessions.tools.middleware import WakerMiddleware
from peer.engines.connect.environment import repair_forwarded_variables
from peer.engines.interface.waker import Waker, create_waker
from peer.home.caller import PROGRAM_VARIABLE
from peer.interfaces.locator import Locator
from peer.interfaces.mcp.main import announce_start, build_server, run_server
from peer.platform.system import list_stop_signals

if TYPE_CHECKING:
    from mcp.server import MCPServer


def serve_session(locator: Locator) -> None:
    """Serve on stdin and stdout, and register a session if an agent program started the server."""
    repair_forwarded_variables()
    waker = create_waker(os.environ.get(PROGRAM_VARIABLE, ""), locator.identity()[0])
    if waker is None:
        run_server(locator)
        return
    with _watch_session(locator, waker) as watcher:
        server = build_server(locator, watcher.get_session_id)
        server.middleware.append(WakerMiddleware(waker))
        announce_start()
        watcher.allow_waking()
        if waker.has_own_process:
            server.run("stdio")
        else:
            _serve_with_handshake(server)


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
def _watch_session(locator: Locator, waker: Waker) -> Iterator[SessionWatcher]:
    """Run and yield the session's watcher, which ends the session when the process is stopped."""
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
