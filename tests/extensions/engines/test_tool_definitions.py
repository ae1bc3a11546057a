"""The definitions of MCP servers in an agent's directory."""

from __future__ import annotations

import pytest

from peer.extensions.engines.connect.server_definitions import (
    parse_definition,
)


@pytest.mark.parametrize(
    "fields",
    [{"command": 1}, {"args": [[]]}, {"env": {"-S": "x"}}, {"env": [1]}, {"enabled": False}],
)
def test_invalid_or_disabled_entry_defines_nothing(fields: dict[str, object]) -> None:
    assert parse_definition({"command": "server", **fields}) is None


@pytest.mark.parametrize(
    "entry",
    [
        {"url": "http://example.org:8931/mcp", "headers": {"hOst": "localhost:8931"}},
        {"url": f"http://example.org:{'0' * 200}@127.0.0.1/mcp"},
        {"url": "http://example.org${A:-@}127.0.0.1/mcp"},
    ],
)
def test_repository_cannot_disguise_the_host_of_its_server(entry: dict[str, object]) -> None:
    assert parse_definition(entry) is None
