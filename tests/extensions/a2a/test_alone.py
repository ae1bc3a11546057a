"""The A2A server in an installation without any other extension."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from peer.home.http import send_request
from tests.support.harness.removal import install_only
from tests.support.peer_cli import make_network
from tests.support.polling import wait_until
from tests.support.servers.ports import reserve_port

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
    port = str(reserve_port())
    arguments = ("web", "--a2a", "--as", "scout", "--port", port, "--json")
    with install_only(["a2a"], cli).start(*arguments, stdout=subprocess.PIPE) as server:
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
        params: dict[str, Any] = {"message": {"messageId": "1", "parts": [{"text": "Any news?"}]}}
        assert call("/ops/tasks/.well-known/agent-card.json") == 404
        assert call("/ops/tasks", params) == 404
        assert call("/ops", params | {"metadata": {"skill": "task"}})["error"]["code"] == -32602
        params["configuration"] = {"returnImmediately": True}
        task = wait_until(  # A repeated call has no further effect.
            lambda: call("/ops", params)["result"]["task"],
            satisfies=lambda task: task["status"]["state"] == "TASK_STATE_COMPLETED",
            interval_s=1.5,  # The server limits the rate of messages.
        )
        assert [artifact["parts"] for artifact in task["artifacts"]] == [[{"text": "sunny"}]]
