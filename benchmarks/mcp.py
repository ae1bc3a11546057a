"""`peer mcp` as its client sees it, against a bare server of the same SDK with one empty tool."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Mapping
from statistics import median
from typing import Any

from benchmarks.measure import Target, contest, shown, verdict
from benchmarks.network import deliver, messages, network
from peer.tick.phases import run_tick

ROUNDS = 9
CALLS = 100
BARE = "a bare SDK server"
PEER = "peer mcp"
TIMES_MAX = 1.3
CALL_MS_MAX = 5
TARGETS = (
    f"start to first answer: at most {TIMES_MAX} times as long as {BARE}",
    f"a call: at most {CALL_MS_MAX} ms more than an empty one of {BARE}",
)
_BARE = """
from mcp.server import MCPServer

server = MCPServer("bare", log_level=None)

@server.tool(structured_output=False)
def nothing() -> str:
    return ""

server.run("stdio")
"""
# Each with a tool that answers from the home.
_SERVERS: dict[str, tuple[list[str], str, dict[str, Any]]] = {
    BARE: (["-c", _BARE], "nothing", {}),
    PEER: (["-m", "peer", "mcp", "--as", "core"], "read_message", {}),
}


def run(rounds: int) -> None:
    """Print the table, and what a call costs."""
    with network(("core", "scout")) as made:
        core = made.peers["core"]
        deliver(made.peers["scout"], core, messages(3))
        run_tick(core)
        (first, *_) = core.home.messages.list_inbox(include_read=True)
        _SERVERS[PEER][2]["id"] = first.id
        env = {**os.environ, "PEER_HOME": made.home, "PYTHONDONTWRITEBYTECODE": ""}
        turns = {name: lambda name=name: _session(name, env, 1)[0] for name in _SERVERS}
        targets = [Target(PEER, at_most=TIMES_MAX)]
        contest("From the start to the first answer of a tool", BARE, turns, targets, rounds)
        bare, ours = (median(_session(name, env, CALLS)[1:]) for name in (BARE, PEER))
        over = ours - bare
        what = f"a call of {PEER} over an empty one ({shown(bare)})"
        verdict(what, f"at most {CALL_MS_MAX} ms", shown(over), over * 1000 <= CALL_MS_MAX)


def _session(name: str, env: Mapping[str, str], calls: int) -> list[float]:
    """The seconds to the first answer, and those of each later one."""
    import anyio
    from mcp import Client
    from mcp.client.stdio import StdioServerParameters, stdio_client

    words, tool, arguments = _SERVERS[name]
    how = StdioServerParameters(command=sys.executable, args=words, env=dict(env))
    times = []

    async def talk() -> None:
        begun = time.perf_counter()
        async with Client(stdio_client(how)) as client:
            for _ in range(calls):
                answer = await client.call_tool(tool, arguments)
                times.append(time.perf_counter() - begun)
                assert not answer.is_error, answer
                begun = time.perf_counter()

    anyio.run(talk)
    return times
