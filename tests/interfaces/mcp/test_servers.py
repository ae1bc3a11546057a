"""The MCP servers that the core builds without any extension's tools."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from peer.home.caller import TASK_VARIABLE
from peer.home.extension_points import ExtensionPoint
from peer.home.storage.paths import get_home_root
from peer.interfaces import operation
from peer.interfaces.locator import Locator
from peer.interfaces.mcp import main
from soma_protocol.errors import UsageError
from tests.support.turns import Team

TURN_TOOLS = """
    send_message read_message read_document reply share_insight recall team rate_insight raise_alert
    add_routine remove_routine propose_change requests finish
"""


@pytest.fixture
def locator(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Locator]:
    monkeypatch.setattr(main, "_TOOLS", ExtensionPoint("no_tools"))
    monkeypatch.setattr(operation, "list_manifests", tuple)
    with click.Context(click.Command("mcp")):
        yield Locator(home=str(tmp_path), environment={})


@pytest.mark.usefixtures("locator")
def test_turn_gets_the_tools_of_the_core(tmp_path: Path) -> None:
    team = Team(tmp_path, clerk=lambda turn: "", books=lambda turn: "")
    home = get_home_root(team.network.folder("clerk"))
    agent = Locator(home=home, name="clerk", environment={})
    tools = main.build_turn_server(agent, "turn.json").list_tools()
    team.network.close()
    schemas = {tool["name"]: tool["inputSchema"] for tool in tools}
    assert schemas.keys() == set(TURN_TOOLS.split())
    assert schemas["raise_alert"]["required"] == ["text"]
    assert schemas["raise_alert"]["properties"]["severity"]["default"] == "warn"


@pytest.mark.costly
@pytest.mark.parametrize("kind", ["turn", "session", "task", "chat"])
def test_search_of_the_sources_finds_every_operation_with_a_tool(
    kind: operation.CallerKind,
) -> None:
    expected = [each for each in operation.list_operations() if kind in each.callers]
    assert operation.list_tool_operations(kind) == expected


@pytest.mark.parametrize("attempt", ["", "core@lab/task:1"])
def test_other_caller_gets_no_server(
    locator: Locator, monkeypatch: pytest.MonkeyPatch, attempt: str
) -> None:
    monkeypatch.setenv(TASK_VARIABLE, attempt)
    with pytest.raises(UsageError):
        main.build_server(locator)


def test_agent_with_only_its_owner_gets_no_tool_for_a_team(tmp_path: Path) -> None:
    """BRIEF-4."""
    team = Team(tmp_path, clerk=lambda turn: "")
    agent = Locator(home=get_home_root(team.network.folder("clerk")), name="clerk", environment={})
    tools = {tool["name"]: tool for tool in main.build_turn_server(agent, "turn.json").list_tools()}
    team.network.close()
    assert not {"rate_insight", "propose", "vote", "call_api", "withdraw_call"} & tools.keys()
    assert not {"after", "goal"} & tools["send_message"]["inputSchema"]["properties"].keys()
