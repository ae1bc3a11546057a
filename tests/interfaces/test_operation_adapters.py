"""An operation that one file declares is a command, a function, an MCP tool and a form."""

from __future__ import annotations

import json
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import pytest

from peer import Peer
from peer.agents.definition.config import AgentConfig
from peer.interfaces.cli import main
from peer.interfaces.cli.commands.message import group
from peer.interfaces.locator import Locator
from peer.interfaces.mcp.main import build_turn_server
from peer.interfaces.mcp.toolbox import Toolbox
from tests.support.peer_cli import PeerCli, make_network
from tests.support.sample_operation import install_sample_operation
from tests.support.web_client import WebClient

GREETING = "hello hello ada from core"


@pytest.fixture(scope="module")
def cli(tmp_path_factory: pytest.TempPathFactory) -> PeerCli:
    return make_network(tmp_path_factory.mktemp("network"))


@pytest.fixture(autouse=True)
def greeting(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[None]:
    with install_sample_operation(tmp_path, getattr(request, "param", "message")):
        yield
    group.commands.pop("greet", None)


def test_operation_is_a_command_with_json(cli: PeerCli, capsys: pytest.CaptureFixture[str]) -> None:
    words = ["message", "greet", "ada", "--times", "2", "--home", str(cli.home), "--as", "core"]
    assert main(words) == 0
    assert capsys.readouterr().out == f"{GREETING}\n"
    assert main([*words, "--json"]) == 0
    assert json.loads(capsys.readouterr().out) == {"text": GREETING}


@pytest.mark.parametrize("greeting", ["guest"], indirect=True)
def test_new_noun_needs_no_group(cli: PeerCli, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["guest", "greet", "ada", "--home", str(cli.home), "--as", "core"]) == 0
    assert capsys.readouterr().out == "hello ada from core\n"
    assert main(["help", "guest"]) == 0
    assert "Greet NAME." in capsys.readouterr().out


def test_operation_is_a_python_function(cli: PeerCli) -> None:
    greet = import_module("peer_extensions.greeting.operations.message").greet
    with Peer.open(home=str(cli.home), name="core") as peer:
        assert greet(peer.local, "ada", times=2) == {"text": GREETING}


def test_operation_is_a_tool(cli: PeerCli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Toolbox, "agent_config", AgentConfig(directory=""))
    server = build_turn_server(Locator(home=str(cli.home), name="core", environment={}), "turn")
    tools = {tool["name"]: tool for tool in server.list_tools()}
    assert tools["message_greet"]["description"] == "Greet NAME. times: Number of greetings."
    assert tools["message_greet"]["inputSchema"]["required"] == ["name"]
    answer = server.call_tool("message_greet", {"name": "ada", "times": 2})
    assert answer["content"][0]["text"] == GREETING


def test_operation_has_a_form_on_the_dashboard(cli: PeerCli) -> None:
    client = WebClient(cli, "core").log_in()
    form_id = client.find_form_id(client.get("/run"), "/run/message/greet")
    assert GREETING in client.post("/run/message/greet", form=form_id, name="ada", times="2")
    assert "hello bob" in client.post("/run/message/greet", form=form_id, name="bob")
    client.post("/run/message/greet", 400, name="ada", times="many")


def test_operation_that_allows_no_form_has_no_route(cli: PeerCli) -> None:
    WebClient(cli, "core").log_in().post("/run/squad/coordinator", 404, squad="dev", name="core")


@pytest.mark.parametrize("target", ["//evil.example", "/\\evil.example", "https://evil.example"])
def test_form_leads_only_to_a_page_of_the_dashboard(cli: PeerCli, target: str) -> None:
    client = WebClient(cli, "core").log_in()
    assert "<h1>Commands</h1>" in client.post("/run/message/greet", name="ada", next=target)


@pytest.mark.costly
def test_form_cannot_name_a_file(cli: PeerCli) -> None:
    client = WebClient(cli, "core").log_in()
    key = next(cli.home.glob("stewards/*/key"))
    client.post("/run/send", 400, to="scout", text="a file", attach=str(key))
    assert cli("message", "trace", "--as", "core", "--json").json == []
    assert '<input name="attach"' not in client.get("/run")  # A file is uploaded instead.
