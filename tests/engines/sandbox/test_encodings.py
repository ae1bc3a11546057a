"""Tables as Excel saves them, on their way to the built-in engine's model."""

from __future__ import annotations

import pytest

from tests.support.agents.model_replies import build_call, build_reply, respond_in_order
from tests.support.engine_turns import EngineAgent
from tests.support.peer_cli import PeerCli
from tests.support.servers.json_server import serve_json

pytestmark = pytest.mark.integration


def test_tools_in_the_sandbox_read_windows_1252_and_utf16(account: PeerCli) -> None:
    """FILES-6."""
    clerk = EngineAgent(account)
    (clerk.directory / "a.csv").write_bytes("Müller;40 €\r\nHall;40 £\r\n".encode("cp1252"))
    (clerk.directory / "b.txt").write_bytes("Gómez\t55\r\n".encode("utf-16"))
    calls = [build_call("read_file", path=name) for name in ("a.csv", "b.txt")]
    with serve_json(respond_in_order(build_reply(tool_calls=calls))) as (url, requests):
        clerk.run("config", "set", "providers.mine.url", url)
        clerk.add("--engine", "mine")
        clerk.ask()
    table, text = (each["content"] for each in requests[-1]["messages"] if each["role"] == "tool")
    assert "Müller;40 €\r\nHall;40 £\n[The encoding was guessed as cp1252" in table
    assert "Gómez\t55" in text
    assert "guessed" not in text
