"""The MCP server of a turn, which runs in a process whose environment does not name the turn."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator
from io import BytesIO
from pathlib import Path
from threading import Event
from typing import Any, Literal

import pytest

from peer import Peer
from peer.agents.journal.replay import find_calling_turn
from peer.home.caller import TURN_PROGRAM, get_agent_name, is_called_by_agent
from peer.home.keys import list_key_material
from peer.home.version import PEER_COMMAND
from peer.interfaces.locator import Locator
from peer.interfaces.mcp import runner, turn_server
from peer.interfaces.mcp.runner import ToolRunner
from peer.interfaces.mcp.toolbox import Toolbox
from peer.interfaces.mcp.turn_server import TurnServer
from tests.support.turns import Team

Json = dict[str, Any]
TURN_PATH = os.path.join("turns", "7", "turn.json")


@pytest.fixture(scope="module")
def locator(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Locator]:
    team = Team(tmp_path_factory.mktemp("team"), clerk=lambda turn: "")
    home = os.path.dirname(os.path.dirname(team.network.folder("clerk")))
    yield Locator(home=home, name="clerk", environment={})
    team.network.close()


def order(
    peer: Peer,
    item: str,
    count: int = 1,
    price: float | None = None,
    *,
    size: Literal["small", "large"] = "small",
    notes: tuple[str, ...] = (),
    urgent: bool = False,
) -> list[str]:
    """Order an item.

    count: pieces.
    """
    return [json.dumps([item, count, price, size, notes, urgent])]


def build_server(locator: Locator, *handlers: Any, **raw: Callable[[Json], Json]) -> TurnServer:
    toolbox = Toolbox(locator, ToolRunner(locator))
    toolbox.add(order, *handlers)
    for name, call in raw.items():
        toolbox.add_raw_tool(name, "A tool.", {"type": "object"}, call)
    return TurnServer(toolbox, TURN_PATH)


def exchange(server: TurnServer, *requests: Json | bytes) -> list[Json]:
    lines = [each if isinstance(each, bytes) else json.dumps(each).encode() for each in requests]
    replies: list[bytes] = []
    server.serve(BytesIO(b"\n".join([*lines, b""])), replies.append)
    return list(map(json.loads, replies))


def build_call(name: str, **arguments: object) -> Json:
    return {"id": name, "method": "tools/call", "params": {"name": name, "arguments": arguments}}


def test_schema_follows_the_signature(locator: Locator) -> None:
    properties = {
        "item": {"type": "string"},
        "count": {"type": "integer", "default": 1},
        "price": {"type": "number"},
        "size": {"type": "string", "enum": ["small", "large"], "default": "small"},
        "notes": {"type": "array", "items": {"type": "string"}},
        "urgent": {"type": "boolean"},
    }
    schema = {"type": "object", "properties": properties, "required": ["item"]}
    assert build_server(locator).list_tools() == [
        {"name": "order", "description": "Order an item. count: pieces.", "inputSchema": schema}
    ]


def test_arguments_that_are_written_as_text_are_decoded(locator: Locator) -> None:
    call = build_call(
        "order", item="\ud800", count="2", price=3, size=None, notes='["a"]', urgent="True"
    )
    [reply] = exchange(build_server(locator), call)
    assert json.loads(reply["result"]["content"][0]["text"]) == ["?", 2, 3, "small", ["a"], True]


@pytest.mark.parametrize(
    "change",
    [
        {"item": None},
        {"item": 1},
        {"peer": "core"},
        {"count": True},
        {"count": 1.5},
        {"price": "NaN"},
        {"price": 10**400},
        {"size": "huge"},
        {"notes": "a"},
        {"notes": [[]]},
        {"urgent": "no"},
    ],
    ids=lambda change: str(change)[:16],
)
def test_invalid_argument_is_refused(locator: Locator, change: Json) -> None:
    assert build_server(locator).call_tool("order", {"item": "tea", **change})["isError"]


def test_argument_with_a_key_of_the_home_is_refused(locator: Locator) -> None:
    key = next(iter(list_key_material(locator.identity()[0])))
    assert build_server(locator).call_tool("order", {"item": key.hex()})["isError"]


def test_only_the_thread_of_a_tool_counts_as_the_turn(locator: Locator) -> None:
    callers = []

    def identify(peer: Peer) -> list[str]:
        callers.append((is_called_by_agent(), get_agent_name(peer.caller)))
        return []

    build_server(locator, identify).call_tool("identify", {})
    assert callers == [(True, TURN_PROGRAM)]
    assert not is_called_by_agent()


def test_call_that_outlives_its_turn_cannot_act(locator: Locator) -> None:
    def act(peer: Peer) -> list[str]:
        return [str(find_calling_turn(peer.local))]

    assert build_server(locator, act).call_tool("act", {})["isError"]


def test_blocked_call_holds_up_no_other(locator: Locator) -> None:
    is_released = Event()

    def release(arguments: object) -> dict[str, bool]:
        is_released.set()
        return {"isError": False}

    server = build_server(
        locator,
        wait=lambda arguments: {"isError": not is_released.wait(30)},
        release=release,
    )
    replies = exchange(server, build_call("wait"), build_call("release"))
    assert [reply["result"]["isError"] for reply in replies] == [False, False]


def test_handler_that_hangs_is_abandoned(locator: Locator, monkeypatch: pytest.MonkeyPatch) -> None:
    is_released = Event()

    def hang(peer: Peer) -> list[str]:
        return [str(is_released.wait(30))]

    monkeypatch.setattr(runner, "CALL_TIMEOUT_S", 0.01)
    assert build_server(locator, hang).call_tool("hang", {})["isError"]
    is_released.set()


def test_crash_of_a_tool_is_an_error_without_its_text(locator: Locator) -> None:
    result = build_server(locator, crash=lambda arguments: arguments["PRIVATE"]).call_tool(
        "crash", {}
    )
    assert result["isError"]
    assert "PRIVATE" not in json.dumps(result)


def test_each_invalid_request_gets_an_error_and_a_notification_nothing(locator: Locator) -> None:
    replies = exchange(
        build_server(locator),
        *(b"{", b"[]", b"\xff", b"[" * 100_000),
        {"id": 1, "method": "tools/call", "params": {"name": "order", "arguments": [1]}},
        {"method": "tools/call", "params": {"name": "order"}},
        {"id": 2, "method": "server/discover"},
        {"id": 3, "method": "initialize", "params": {"protocolVersion": "2025-03-26"}},
    )
    assert [reply["error"]["code"] for reply in replies[:-1]] == [*[-32600] * 5, -32601]
    assert replies[-1]["result"]["protocolVersion"] == "2025-03-26"


def test_overlong_request_ends_the_connection(
    locator: Locator, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(turn_server, "MAX_REQUEST_BYTES", 50)
    assert exchange(build_server(locator), b" " * 50, {"id": 1, "method": "ping"}) == []


@pytest.mark.integration
def test_client_of_the_sdk_uses_a_server_that_never_loads_the_sdk(
    locator: Locator, tmp_path: Path
) -> None:
    """A turn's command may start `peer mcp`."""
    mcp = pytest.importorskip("mcp")
    program, *arguments = PEER_COMMAND
    server = mcp.StdioServerParameters(
        command=program,
        args=["-X", "importtime", *arguments, "mcp"],
        env={"PEER_HOME": locator.home, "PEER_AGENT": "clerk", "PEER_TURN": "turn.json"},
    )

    async def call() -> None:
        with open(tmp_path / "imports", "w") as log:
            async with mcp.Client(mcp.stdio_client(server, log)) as client:
                assert "finish" in {tool.name for tool in (await client.list_tools()).tools}
                assert not (await client.call_tool("requests", {})).is_error

    pytest.importorskip("anyio").run(call)
    modules = set((tmp_path / "imports").read_text().split())
    assert "peer.interfaces.mcp.turn_server" in modules
    assert not modules & {"mcp", "pydantic.main", "asyncio", "tomlkit"}
