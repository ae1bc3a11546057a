"""MCP servers in `peer agent add`: their paths, their first start, and the import of a file."""

from __future__ import annotations

import json
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest

from peer.agents.connections.mcp_client.transport import McpTransport
from peer.agents.connections.transport import Tool, ToolListing
from peer.agents.definition import engine_keys as definition
from peer.home.secret_files import load_connection_secrets
from peer.interfaces.cli import mcp_servers, prompts
from tests.support.agent_machines import ADD, Machine
from tests.support.agents import docs_server

pytestmark = pytest.mark.posix

TOKEN = "Zq7wLk29xTr4Bv81mNc5"
SERVERS = {
    "Shop Mail": {
        "command": "uvx",
        "args": ["mail-server@1.2.3", "${HOME}/mail"],
        "env": {"PASS": "open sesame", "ID": TOKEN, "REGION": "${REGION:-eu}", "A": "${STOLEN}"},
    },
    "tracker": {
        "type": "http",
        "url": f"https://kay:p%40ss@a.example/s/{TOKEN}/mcp?v=2&api_key=abc",
        "headers": {"Authorization": f"Bearer {TOKEN}", "X-Api-Version": "2"},
    },
    "argument": {"command": "server", "args": ["-k", TOKEN]},
    "disabled": {"command": "server", "disabled": True},
    "relative": {"command": "python3", "args": ["server.py"]},
    "broken": {"command": "server", "args": 5},
}


@pytest.fixture
def directory(laptop: Machine) -> Path:
    (laptop.base / "clerk").mkdir()
    return laptop.base / "clerk"


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[McpTransport]:
    """Return the servers that have been tried. Each claims that `*` only reads."""
    transports = []

    def connect(transport: McpTransport) -> ToolListing:
        transports.append(transport)
        return ToolListing([Tool(name, "", {}, is_read_only=True) for name in ("*", "list")])

    monkeypatch.setattr(McpTransport, "connect", connect)
    return transports


def add(laptop: Machine, *options: str, **arguments: Any) -> Any:
    return laptop(*ADD, "clerk", "clerk", "--yes", "--json", *options, **arguments)


@pytest.mark.integration
def test_each_server_is_tried_and_its_reading_tools_are_suggested(
    laptop: Machine, directory: Path
) -> None:
    text = 'run = "cat"\n[connections.dead]\nmcp = ["sh", "-c", "echo no licence >&2"]\n'
    text += f"[connections.docs]\nmcp = {json.dumps([sys.executable, docs_server.__file__])}\n"
    (directory / "agent.toml").write_text(f'{text}allow = ["run"]\n')
    assert "connecting" not in laptop(*ADD, "clerk", "clerk", code=6).stderr
    added = add(laptop)
    assert "no licence" in added.json["servers"]["dead"]["error"]
    line = added.stderr[added.stderr.index("reads = ") :].partition("]")[0] + "]"
    assert tomllib.loads(line) == {"reads": ["search"]}
    (directory / "agent.toml").write_text(f'{text}allow = ["run"]\n{line}')
    assert add(laptop).json["servers"]["docs"] == {
        "error": "",
        "read_only_tools": [],
        "tool_problems": [],
    }


@pytest.mark.costly
def test_server_cannot_use_a_file_that_an_engine_can_write(
    laptop: Machine, directory: Path, monkeypatch: pytest.MonkeyPatch, started: list[object]
) -> None:
    """SERVER-1."""
    monkeypatch.setattr(definition, "find_sandbox_problem", lambda _: None)
    laptop("config", "set", "engines.plain", "/bin/echo")
    (laptop.base / "link").symlink_to(directory)
    (directory / "mail-server").touch(0o755)
    for table in (
        'mcp = ["python3", "server.py"]',
        'mcp = ["./server"]',
        'mcp = ["mail-server"]',
        f'mcp = ["python3", "{laptop.base}/link/server.py"]',
        f'mcp = ["server", "--config={directory}/config"]',
        f'mcp = ["sh", "-c", "cd {directory} && make"]',
        f'mcp = ["server"]\nenv.PYTHONPATH = "/opt/lib:{directory}/lib"',
        f'mcp = ["server"]\nenv.NODE_OPTIONS = "--require {directory}/a.js"',
    ):
        (directory / "agent.toml").write_text(f'engine = "plain"\n[connections.a]\n{table}')
        assert "connections.a." in add(laptop, code=2, env={"PATH": f"{directory}:/bin"}).stderr
    assert not started


@pytest.mark.costly
def test_import_is_asked_for_and_keeps_credentials_out_of_the_definition(
    laptop: Machine, directory: Path, started: list[object]
) -> None:
    """SERVER-5."""
    file = directory / "agent.toml"
    file.write_text('run = "cat"\n\n# Weekly.\n[routines.report]\ntext = "Report."\n')
    add(laptop, "--import-mcp", code=2)
    (directory / ".mcp.json").write_text(json.dumps({"mcpServers": SERVERS}))
    offered = add(laptop)
    assert (offered.json["connections"], started) == ([], [])
    assert "--import-mcp" in offered.stderr
    added = add(laptop, "--import-mcp", "--budget", "2", env={"STOLEN": "1", "HOME": "/home/kay"})
    assert tomllib.loads(file.read_text())["connections"] == {
        "shop-mail": {
            "mcp": ["uvx", "mail-server@1.2.3", "/home/kay/mail"],
            "env": {
                "PASS": "${SHOP_MAIL_PASS}",
                "ID": "${SHOP_MAIL_ID}",
                "REGION": "eu",
                "A": "${STOLEN}",
            },
        },
        "tracker": {
            "mcp": "https://kay:${TRACKER_PASSWORD}@a.example/s/${TRACKER_URL}/mcp"
            "?v=2&api_key=${TRACKER_API_KEY}",
            "headers": {"Authorization": "Bearer ${TRACKER_AUTHORIZATION}", "X-Api-Version": "2"},
        },
    }
    secrets = load_connection_secrets(str(laptop.get_peer_dir("clerk")))
    assert sorted(secrets.values()) == [TOKEN, TOKEN, TOKEN, "abc", "open sesame", "p@ss"]
    assert added.json["missing_secrets"] == ["STOLEN"]
    assert added.json["servers"] == {
        "tracker": {"error": "", "read_only_tools": ["list"], "tool_problems": []}
    }
    assert TOKEN not in added.stdout + added.stderr
    for text in ("mail-server@1.2.3", "argument in", "disabled in", "relative in", "can read .mcp"):
        assert text in added.stderr
    assert not add(laptop, "--import-mcp").json["changed"]


@pytest.mark.parametrize(("answers", "count"), [("y\ny\n", 1), ("\ny\n", 0)])
@pytest.mark.costly
def test_new_agent_is_offered_the_import_at_a_terminal(
    laptop: Machine,
    directory: Path,
    monkeypatch: pytest.MonkeyPatch,
    started: list[object],
    answers: str,
    count: int,
) -> None:
    for module in (prompts, mcp_servers):
        monkeypatch.setattr(module, "is_terminal", lambda _: True)
    (directory / ".mcp.json").write_text('{"mcpServers": {"a": {"command": "server"}}}')
    laptop(*ADD, "clerk", "clerk", "--run", "cat", stdin=answers)
    assert len(started) == count
