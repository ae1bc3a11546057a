"""The definitions of MCP servers in the formats of the agent programs."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from peer.extensions.engines.connect.server_definitions import (
    parse_definition,
    read_owner_definitions,
)
from peer.extensions.tasks.tool_servers.offers import decode_repository_entries
from peer.extensions.tasks.wire.task_records import RepositoryConfig
from soma_protocol.errors import UsageError
from tests.support.tasks.tool_servers import TOKEN


def test_servers_of_every_program_are_found_except_the_peers_own(tmp_path: Path) -> None:
    claude = {
        "mcpServers": {"a": {"command": "user"}, "peer": {"command": "peer"}},
        "projects": {"/shop": {"mcpServers": {"a": {"command": "local"}}}},
    }
    files = {
        ".claude.json": json.dumps(claude),
        "config.toml": '[mcp_servers.b]\nurl = "http://b"\nbearer_token_env_var = "B"',
        ".gemini/settings.json": '{"mcpServers": {"c": {"httpUrl": "c", "includeTools": []}}}',
        "opencode/opencode.json": '{"mcp": {"d": {"command": ["d", "{env:D}"]}}}',
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    variables = ("CLAUDE_CONFIG_DIR", "CODEX_HOME", "GEMINI_CLI_HOME", "XDG_CONFIG_HOME")
    account = dict.fromkeys(variables, str(tmp_path))
    servers = read_owner_definitions(account, "/shop")
    assert sorted(servers) == ["a", "b", "c", "d"]
    assert servers["a"].command == ("local",)
    assert read_owner_definitions(account, "")["a"].command == ("user",)
    assert servers["b"].expand({"B": "1"}).headers == {"Authorization": "Bearer 1"}
    assert servers["c"].included_tools == ()
    assert servers["d"].expand({"D": "1"}).command == ("d", "1")
    with pytest.raises(UsageError):
        servers["d"].expand({})


@pytest.mark.parametrize(
    "fields",
    [
        {"env": {"API_KEY": TOKEN}},
        {"env": {"HEADERS": json.dumps({"Authorization": f"Bearer {TOKEN}"})}},
        {"args": ["--token", TOKEN]},
        {"args": [f"--api-key={TOKEN}"]},
        {"args": [f"postgres://me:{TOKEN}@db/shop"]},
        {"command": [], "url": f"https://example.org/mcp?key={TOKEN}&x=1"},
        {"command": [], "url": "http://x", "headers": {"Authorization": f"Bearer {TOKEN}"}},
    ],
)
def test_owners_secret_is_recognised_and_not_shown(fields: dict[str, object]) -> None:
    definition = parse_definition({"command": "server", **fields}, "settings")
    assert definition is not None
    assert TOKEN in definition.list_secrets()
    assert TOKEN not in definition.describe()


@pytest.mark.parametrize(
    "fields",
    [{"command": 1}, {"args": [[]]}, {"env": {"-S": "x"}}, {"env": [1]}, {"enabled": False}],
)
def test_invalid_or_disabled_entry_defines_nothing(fields: dict[str, object]) -> None:
    assert parse_definition({"command": "server", **fields}, ".mcp.json") is None


@pytest.mark.parametrize("depth", [20, 990, 3000])
def test_deeply_nested_definitions_of_another_peer_are_ignored(depth: int) -> None:
    config = RepositoryConfig(tool_definitions='{"a":' + "[" * depth + "]" * depth + "}")
    assert decode_repository_entries(config) == {}


@pytest.mark.parametrize(
    "entry",
    [
        {"url": "http://example.org:8931/mcp", "headers": {"hOst": "localhost:8931"}},
        {"url": f"http://example.org:{'0' * 200}@127.0.0.1/mcp"},
        {"url": "http://example.org${A:-@}127.0.0.1/mcp"},
    ],
)
def test_repository_cannot_disguise_the_host_of_its_server(entry: dict[str, object]) -> None:
    assert parse_definition(entry, ".mcp.json") is None
    assert parse_definition(entry, "settings") is not None
