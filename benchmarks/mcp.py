"""Start-up time and call latency of `peer mcp`, compared with a minimal MCP SDK server."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Mapping
from statistics import median
from typing import Any

from benchmarks.measure import Target, compare, format_seconds, print_verdict
from benchmarks.network import deliver, make_notes, temporary_network
from peer.kernel.tick.phases import run_tick

ROUNDS = 9
CALLS = 100
BARE = "a minimal SDK server"
PEER = "peer mcp"
MAX_STARTUP_RATIO = 1.3
MAX_CALL_OVERHEAD_MS = 5
TARGETS = (
    f"time to the first response: at most {MAX_STARTUP_RATIO} times as long as {BARE}",
    f"a call: at most {MAX_CALL_OVERHEAD_MS} ms more than an empty call to {BARE}",
)
_BARE = """
from mcp.server import MCPServer

server = MCPServer("bare", log_level=None)

@server.tool(structured_output=False)
def nothing() -> str:
    return ""

server.run("stdio")
"""
# The Python arguments, tool name and tool arguments for each server.
_SERVERS: dict[str, tuple[list[str], str, dict[str, Any]]] = {
    BARE: (["-c", _BARE], "nothing", {}),
    PEER: (["-m", "peer", "mcp", "--as", "core"], "read_message", {}),
}


def run(rounds: int) -> None:
    """Print the start-up times and the overhead per call."""
    with temporary_network(("core", "scout")) as network:
        core = network.peers["core"]
        deliver(network.peers["scout"], core, make_notes(3))
        run_tick(core)
        (first, *_) = core.home.messages.list_inbox(include_read=True)
        _SERVERS[PEER][2]["id"] = first.id
        env = {**os.environ, "PEER_HOME": network.home, "PYTHONDONTWRITEBYTECODE": ""}
        trials = {name: lambda name=name: _time_session(name, env, 1)[0] for name in _SERVERS}
        targets = [Target(PEER, at_most=MAX_STARTUP_RATIO)]
        compare("Time from start to the first tool response", BARE, trials, targets, rounds)
        bare, ours = (median(_time_session(name, env, CALLS)[1:]) for name in (BARE, PEER))
        overhead = ours - bare
        label = f"overhead of a {PEER} call (an empty call takes {format_seconds(bare)})"
        print_verdict(
            label,
            f"at most {MAX_CALL_OVERHEAD_MS} ms",
            format_seconds(overhead),
            overhead * 1000 <= MAX_CALL_OVERHEAD_MS,
        )


def _time_session(name: str, env: Mapping[str, str], calls: int) -> list[float]:
    """Return the seconds from start to the first response, followed by each later call's time."""
    import anyio
    from mcp import Client
    from mcp.client.stdio import StdioServerParameters, stdio_client

    argv, tool, arguments = _SERVERS[name]
    parameters = StdioServerParameters(command=sys.executable, args=argv, env=dict(env))
    times = []

    async def call_tools() -> None:
        started = time.perf_counter()
        async with Client(stdio_client(parameters)) as client:
            for _ in range(calls):
                response = await client.call_tool(tool, arguments)
                times.append(time.perf_counter() - started)
                assert not response.is_error, response
                started = time.perf_counter()

    anyio.run(call_tools)
    return times
