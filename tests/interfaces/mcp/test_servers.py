"""The MCP servers that the core builds without any extension's tools."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from peer.home.caller import TASK_VARIABLE, TURN_VARIABLE
from peer.home.extension_points import ExtensionPoint
from peer.interfaces import operation
from peer.interfaces.locator import Locator
from peer.interfaces.mcp import main
from soma_protocol.errors import UsageError

TURN_TOOLS = """
    send_message read_message reply share_insight recall rate_insight raise_alert announce_work
    add_routine list_routines remove_routine finish
"""


@pytest.fixture
def locator(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Locator]:
    monkeypatch.setattr(main, "_TOOLS", ExtensionPoint("no_tools"))
    monkeypatch.setattr(operation, "list_manifests", tuple)
    with click.Context(click.Command("mcp")):
        yield Locator(home=str(tmp_path), environment={})


def test_turn_gets_the_tools_of_the_core(locator: Locator, monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("mcp")
    monkeypatch.setenv(TURN_VARIABLE, "turn.json")
    tools = pytest.importorskip("anyio").run(main.build_server(locator).list_tools)
    assert {tool.name for tool in tools} == set(TURN_TOOLS.split())
    (alert,) = (tool for tool in tools if tool.name == "raise_alert")
    assert alert.input_schema["required"] == ["text"]


@pytest.mark.parametrize("attempt", ["", "core@lab/task:1"])
def test_other_caller_gets_no_server(
    locator: Locator, monkeypatch: pytest.MonkeyPatch, attempt: str
) -> None:
    monkeypatch.setenv(TASK_VARIABLE, attempt)
    with pytest.raises(UsageError):
        main.build_server(locator)
