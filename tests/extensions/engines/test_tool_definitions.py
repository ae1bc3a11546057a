"""The definitions of MCP servers in the formats of the agent programs."""

from __future__ import annotations

import asyncio
import json
import sys

import pytest

from peer.extensions.engines.connect.server_definitions import (
    parse_definition,
)
from peer.extensions.engines.gateway.gateway import _Upstream
from tests.support.agents import docs_server

TOKEN = "correct-horse-battery"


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


@pytest.mark.integration
def test_late_call_does_not_restart_a_stopped_server() -> None:
    job = {"name": "docs", "url": "", "command": [sys.executable, docs_server.__file__]}
    process: dict[str, object] = {"directory": "/", "environment": {}, "approved": []}
    server = _Upstream({**job, **process, "start_timeout_s": 60, "call_timeout_s": 60})

    async def call_and_stop() -> list[bool]:
        failures = []
        for _ in range(2):
            failures.append((await server.call_tool("search", {}))["isError"])
            await server.stop()
        return failures

    assert asyncio.run(call_and_stop()) == [False, True]
