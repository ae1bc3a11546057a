"""Test `peer web --a2a` with the official A2A client, through nginx. `make agents` runs this."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NamedTuple

import pytest

pytest.importorskip("peer.coding")

from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from tests.support.a2a_gateway import cli, form_squad, reply_as_core, run_agent
from tests.support.peer_cli import ROOT, PeerCli
from tests.support.polling import wait_until
from tests.support.processes import ChildProcess
from tests.support.servers.ports import is_listening, reserve_port
from tests.support.web_client import WebClient

__all__ = ["cli"]  # A fixture.

NGINX = shutil.which("nginx", path=f"{os.environ['PATH']}{os.pathsep}/usr/sbin")
pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(NGINX is None or find_spec("a2a") is None, reason="needs nginx and a2a-sdk"),
    pytest.mark.extensions("coding"),
]
# Besides the guide's locations, this forwards every path, and nginx rewrites Host to 127.0.0.1.
NGINX_CONFIG = """
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {{}}
http {{
    access_log off;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp;
    uwsgi_temp_path temp; scgi_temp_path temp;
    server {{
        listen 127.0.0.1:{port};
        {locations}
        location / {{ proxy_pass http://127.0.0.1:8421; }}
    }}
}}
"""


class Site(NamedTuple):
    origin: str
    token: str


@contextmanager
def run_server(command: list[Any], port: str, cli: PeerCli) -> Iterator[subprocess.Popen[str]]:
    with ChildProcess(
        command, stdout=subprocess.PIPE, text=True, env=cli.environment, cwd=cli.base
    ) as process:
        wait_until(lambda: is_listening(int(port)))
        yield process


@pytest.fixture
def site(cli: PeerCli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setenv("OTEL_INSTRUMENTATION_A2A_SDK_ENABLED", "false")  # The SDK would warn.
    form_squad(cli)
    port = str(reserve_port())
    proxy_port = str(reserve_port())
    origin = f"http://127.0.0.1:{proxy_port}"
    guide = (ROOT / "docs/guides/python.md").read_text()
    [locations] = re.findall(r"```nginx\n(.*?)```", guide, re.DOTALL)
    config = NGINX_CONFIG.format(port=proxy_port, locations=locations)
    (tmp_path / "nginx.conf").write_text(config.replace(":8421;", f":{port};"))
    proxy = [NGINX, "-p", tmp_path, "-c", "nginx.conf", "-e", "stderr"]
    options = ["--port", port, "--public-url", f"{origin}/team", "--expose", "core"]
    web = cli.build_argv("web", "--a2a", "--as", "scout", *options)
    with run_server(proxy, proxy_port, cli), run_server(web, port, cli) as server:
        assert server.stdout is not None
        assert server.stdout.readline().strip() == f"{origin}/team/a2a"
        yield Site(origin, server.stdout.readline().strip())


async def connect(site: Site, http: Any, path: str) -> Any:
    """Read a card without the token, and return the official client for its endpoint."""
    import httpx
    from a2a.client import A2ACardResolver, ClientConfig, ClientFactory

    async with httpx.AsyncClient(timeout=60, trust_env=False) as stranger:
        card = await A2ACardResolver(stranger, site.origin + path).get_agent_card()
    return ClientFactory(ClientConfig(httpx_client=http)).create(card)


def open_http(site: Site) -> Any:
    import httpx

    headers = {"Authorization": f"Bearer {site.token}"}
    return httpx.AsyncClient(headers=headers, timeout=60, trust_env=False)


async def send_text(client: Any, text: str, *, waits: bool = True, task_id: str = "") -> Any:
    from a2a.types import Message, Part, Role, SendMessageRequest

    parts = [Part(text=text)]
    message = Message(message_id=text, role=Role.ROLE_USER, parts=parts, task_id=task_id)
    request = SendMessageRequest(message=message)
    if not waits:
        request.configuration.return_immediately = True
    [response] = [response async for response in client.send_message(request)]
    return response.task


def test_official_client_completes_and_cancels_tasks(cli: PeerCli, site: Site) -> None:
    from a2a import types

    def run_attempt(outcome: AttemptOutcome) -> Any:
        return asyncio.to_thread(run_agent, cli, lambda peer, task: outcome)

    async def talk() -> None:
        async with open_http(site) as http:
            client = await connect(site, http, "/team/a2a/core/tasks")
            task, _ = await asyncio.gather(
                send_text(client, "Paint it."), run_attempt(AttemptOutcome(question="Colour?"))
            )
            assert task.status.state == types.TaskState.TASK_STATE_INPUT_REQUIRED
            assert task.status.message.parts[0].text == "Colour?"
            task, _ = await asyncio.gather(
                send_text(client, "Blue.", task_id=task.id),
                run_attempt(AttemptOutcome(result="painted")),
            )
            assert task.status.state == types.TaskState.TASK_STATE_COMPLETED
            assert task.artifacts[0].parts[0].text == "painted"
            assert await client.get_task(types.GetTaskRequest(id=task.id)) == task
            with pytest.raises(types.TaskNotCancelableError):
                await client.cancel_task(types.CancelTaskRequest(id=task.id))
            task = await send_text(client, "Paint more.", waits=False)
            while task.status.state != types.TaskState.TASK_STATE_CANCELED:
                task = await client.cancel_task(types.CancelTaskRequest(id=task.id))
            assert (await client.list_tasks(types.ListTasksRequest())).total_size == 2
            card = await client.get_extended_agent_card(types.GetExtendedAgentCardRequest())
            assert card.name == "core"

    asyncio.run(talk())


def test_official_client_resumes_a_wait_after_a_lost_connection(cli: PeerCli, site: Site) -> None:
    message = {"messageId": "Done?", "parts": [{"text": "Done?"}]}
    call = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": {"message": message}}

    async def talk() -> None:
        async with open_http(site) as http:
            async with http.stream("POST", f"{site.origin}/team/a2a/core", json=call) as response:
                chunks = response.aiter_bytes()
                assert (await anext(chunks)).isspace()  # The padding passes the proxy at once.
                await chunks.aclose()
            client = await connect(site, http, "")
            task, _ = await asyncio.gather(
                send_text(client, "Done?"), asyncio.to_thread(reply_as_core, cli, "Yes.")
            )
            assert task.artifacts[0].parts[0].text == "Yes."

    asyncio.run(talk())
    assert len(cli("inbox", "--all", "--as", "core", "--json").json) == 1


def test_proxy_that_forwards_everything_reaches_no_dashboard(cli: PeerCli, site: Site) -> None:
    """WEB-1."""
    import httpx

    browser = WebClient(cli, "scout").log_in()
    cookies = {"peer": browser.client.cookies["peer"]}
    with httpx.Client(base_url=site.origin, cookies=cookies, timeout=60, trust_env=False) as http:
        for path in ("/", "/api/inbox", f"/enter?t={browser.issue_login_token()}", "/team/live"):
            assert http.get(path).status_code == 404
        assert http.post("/team/a2a/core", json={}).status_code == 401
