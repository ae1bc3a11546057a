"""The A2A server in an installation without any other extension."""

from __future__ import annotations

import json
import socket
import subprocess
from pathlib import Path
from typing import Any

import pytest

from peer.home.http import send_request
from tests.support.harness.removal import install_only
from tests.support.peer_cli import make_network

pytestmark = pytest.mark.integration


def test_agent_answers_a_message_and_tasks_are_neither_offered_nor_taken(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    cli.add_steward_mailbox()
    directory = str(tmp_path / "ops")
    cli(
        "agent",
        "add",
        "ops",
        directory,
        "--role",
        "Helps",
        "--run",
        "echo sunny",
        "--yes",
        "--as",
        "kay",
    )
    cli("tick", "--all")
    cli.tick_all()
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = str(probe.getsockname()[1])
    arguments = ("web", "--a2a", "--as", "scout", "--port", port, "--json")
    with install_only(["a2a"], cli).start(*arguments, stdout=subprocess.PIPE) as server:
        try:
            assert server.stdout is not None
            printed = json.loads(server.stdout.readline())

            def call(path: str, params: dict[str, Any] | None = None) -> Any:
                """Return the body of a response, or its status after a failure."""
                body = params and {"id": 1, "method": "SendMessage", "params": params}
                headers = {"Authorization": f"Bearer {printed['token']}"}
                response = send_request(printed["url"] + path, body, headers, 60, use_proxy=False)
                return json.loads(response.text) if response.status == 200 else response.status

            card = call("/ops/.well-known/agent-card.json")
            assert [skill["id"] for skill in card["skills"]] == ["message"]
            assert "task" not in card["description"]
            params = {"message": {"parts": [{"text": "Any news?"}]}}
            assert call("/ops/tasks/.well-known/agent-card.json") == 404
            assert call("/ops/tasks", params) == 404
            assert call("/ops", params | {"metadata": {"skill": "task"}})["error"]["code"] == -32602
            [artifact] = call("/ops", params)["result"]["task"]["artifacts"]
            assert artifact["parts"] == [{"text": "sunny"}]
        finally:
            server.kill()
