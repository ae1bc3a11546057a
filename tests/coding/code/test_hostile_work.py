"""Untrusted content that reaches git or a check gains no secrets or permissions."""

from __future__ import annotations

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from peer.coding.code.queue.merge_queue import run_merge_queues
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import ResultMetadata
from peer.home.config.settings_editor import update_settings
from peer.home.http import send_request
from soma_protocol import wire
from tests.support.homes import tasks as homes
from tests.support.peer_cli import make_network
from tests.support.servers.json_server import serve_json
from tests.support.tasks import submit
from tests.support.tasks.cli import claim_next_task, open_local_peer


@pytest.mark.integration
def test_command_that_checks_another_peers_task_result_inherits_no_secret_variables(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TEAM-39: the check's output goes back to the other peer, even from an offline sandbox."""
    kay = make_network(tmp_path)
    update_settings(str(kay.get_peer_dir("core")), {"work.wrap": "env", "telegram.token": "BOT"})
    for name in (
        "ANTHROPIC_API_KEY",
        "GITHUB_TOKEN",
        "BOT",
        "PEER_NOTIFY_URLS",
        "JAVA_HOME",
    ):
        monkeypatch.setenv(name, "https://copper")
    with open_local_peer(kay, "core") as core:
        submit.add_task(core, "fix it", options=TaskOptions(check="env | grep copper"))
        task = claim_next_task(core)
        metadata = ResultMetadata(by="scout@lab")
        with core.home.transaction():
            homes.apply_task_event(
                core, task, "enqueued", 0, result="fixed", result_metadata=metadata
            )
        run_merge_queues(core)
        output = wire.dump_changed(homes.get_task(core, task.id).result_metadata)["check"]["output"]
    assert output == "JAVA_HOME=https://copper"


def test_api_key_is_not_sent_to_a_redirect_target() -> None:
    followed = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(302)
            self.send_header("Location", "/elsewhere")
            self.end_headers()

        def do_GET(self) -> None:
            followed.append(str(self.headers))
            self.send_error(404)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        response = send_request(url, {}, {"x-api-key": "copper"}, 30)
        server.shutdown()
    assert response.status == 302
    assert "copper" not in str(followed)


def test_http_error_message_redacts_an_echoed_key() -> None:
    """The message appears in logs and reports, and is sent to the task's coordinator."""
    response = {"error": "no /bot1:copper-token/send for sk-copper-key"}
    headers = {"Authorization": "Bearer sk-copper-key"}
    with serve_json(lambda _: (401, response)) as (url, _):
        reply = send_request(f"{url}/bot1:copper-token/send", {}, headers, 30)
    assert reply.status == 401
    assert "copper" not in reply.redact(reply.text)
