"""Tests of the `/a2a/NAME` endpoint, through which A2A clients message peers."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from peer.api.peer import Peer
from peer.core import lock
from peer.web import actions, auth, pages
from peer.web.json_api import JSON_ROUTES
from tests.support.peer_cli import PeerCli, make_network
from tests.support.web_client import ORIGIN, WebClient

ENDPOINT = f"{ORIGIN}/a2a/core"
CARD = f"{ENDPOINT}/.well-known/agent-card.json"


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.fixture
def scout(cli: PeerCli) -> WebClient:
    return WebClient(cli, "scout").use_a2a_token()


def reply_as_core(cli: PeerCli, text: str) -> str:
    """Reply to the only message in core's inbox, and return that message's text."""
    with Peer.open(home=str(cli.home), name="core") as core:
        [message] = core.inbox()
        core.reply(message.id, text)
        core.tick()
        return message.text


def call_rpc(client: WebClient, method: str, to: str = "core", **params: Any) -> Any:
    request = {"jsonrpc": "2.0", "id": 7, "method": method, "params": params}
    response = client.client.post(f"/a2a/{to}", json=request)
    assert response.json()["id"] == 7
    return response.json()


def test_a2a_message_reaches_inbox_and_task_completes_with_reply(
    cli: PeerCli, scout: WebClient
) -> None:
    message = {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "is it done?"}]}
    task = call_rpc(scout, "SendMessage", message=message)["result"]["task"]
    assert task["status"]["state"] == "TASK_STATE_SUBMITTED"
    with scout.site.open_peer() as peer:
        peer.tick()
    assert reply_as_core(cli, "yes") == "is it done?"
    task = call_rpc(scout, "GetTask", id=task["id"])["result"]
    assert task["status"]["state"] == "TASK_STATE_COMPLETED"
    assert [artifact["parts"] for artifact in task["artifacts"]] == [[{"text": "yes"}]]
    again = call_rpc(scout, "SendMessage", message=message | {"contextId": task["contextId"]})
    assert again["result"]["task"]["contextId"] == task["contextId"]
    assert call_rpc(scout, "GetTask", "librarian", id=task["id"])["error"]["code"] == -32001


def test_repeated_a2a_message_id_sends_no_duplicate(cli: PeerCli, scout: WebClient) -> None:
    def send(client: WebClient, message_id: str) -> Any:
        message = {"messageId": message_id, "parts": [{"text": "pay the bill"}]}
        return call_rpc(client, "SendMessage", message=message)["result"]["task"]["id"]

    first = send(scout, "1")
    restarted = WebClient(cli, "scout").use_a2a_token()
    assert first == send(restarted, "1") != send(restarted, "2")
    with Peer.open(home=str(cli.home), name="core") as core:
        assert len(core.inbox()) == 2


def test_a2a_agent_description_lists_the_topics_that_the_peer_published_on(
    cli: PeerCli, scout: WebClient
) -> None:
    with Peer.open(home=str(cli.home), name="core") as core:
        core.share("copper conducts", topics=["metal"])
        core.tick()
    with scout.site.open_peer() as peer:
        peer.tick()
    card = scout.client.get(f"{ENDPOINT}/.well-known/agent-card.json").json()
    assert card["skills"][0]["tags"] == ["metal"]
    assert card["supportedInterfaces"][0]["url"] == ENDPOINT
    scout.get("/a2a/nobody/.well-known/agent-card.json", 404)


@pytest.mark.parametrize(
    ("method", "params", "code"),
    [
        ("message/send", {}, -32601),
        ("GetTask", {"id": "f" * 64}, -32001),
        ("SendMessage", {}, -32602),
        ("SendMessage", {"message": {"parts": 3}}, -32602),
        ("SendMessage", {"message": {"parts": [{"text": "look"}, {"raw": "AAAA"}]}}, -32602),
    ],
)
def test_invalid_a2a_call_returns_json_rpc_error_code(
    scout: WebClient, method: str, params: dict[str, Any], code: int
) -> None:
    assert call_rpc(scout, method, **params)["error"]["code"] == code


def test_a2a_token_is_rejected_by_every_dashboard_route(scout: WebClient) -> None:
    """WEB-1."""
    token = scout.client.headers["authorization"].removeprefix("Bearer ")
    scout.client.cookies.set("peer", token)
    values = {
        "id": "abcd",
        "name": "core",
        "action": "halt",
        "choice": "yes",
        "decision": "approve",
    }
    paths = [path for path, _ in pages.PAGE_ROUTES] + [f"/api/{path}" for path, _ in JSON_ROUTES]
    for path in [*paths, "/live", "/style.css", f"/enter?t={token}"]:
        scout.get(path.format(**values), 403)
    for path, _ in actions.FORM_ROUTES:
        scout.post(path.format(**values), 403, form="1", text="noop")
    scout.get("/a2a/%2e%2e/api/inbox", 404)


def test_dashboard_credentials_are_rejected_by_the_a2a_endpoint(cli: PeerCli) -> None:
    """WEB-1."""
    browser = WebClient(cli, "scout").log_in()
    for secret in ("", browser.client.cookies["peer"], browser.issue_login_token()):
        browser.client.headers["authorization"] = f"Bearer {secret}"
        browser.get(CARD, 401)
        browser.post("/a2a/core", 401)


def test_a2a_token_is_rejected_once_replaced_or_expired(cli: PeerCli, scout: WebClient) -> None:
    scout.get(CARD)
    successor = WebClient(cli, "scout").use_a2a_token()
    scout.get(CARD, 401)
    successor.get(CARD)
    expired_ms = successor.site.clock.wall_ms() + auth.A2A_TOKEN_TTL_MS
    successor.site.clock.wall_ms = lambda: expired_ms  # type: ignore[method-assign]
    successor.get(CARD, 401)


@pytest.mark.parametrize("headers", [{"host": "evil.example"}, {"origin": "https://evil.example"}])
def test_a2a_request_from_another_site_is_rejected(
    scout: WebClient, headers: dict[str, str]
) -> None:
    assert scout.client.post("/a2a/core", json={}, headers=headers).status_code == 403


def test_a2a_client_cannot_read_other_messages_of_its_peer(scout: WebClient) -> None:
    with scout.site.open_peer() as peer:
        [message_id] = peer.send("core", "typed by the owner").ids
    assert call_rpc(scout, "GetTask", id=message_id)["error"]["code"] == -32001


@pytest.mark.parametrize("name", ["all", "core,librarian", "nobody"])
def test_a2a_client_can_write_only_to_a_member(scout: WebClient, name: str) -> None:
    assert "error" in call_rpc(scout, "SendMessage", name, message={"parts": [{"text": "hello"}]})
    with scout.site.open_peer() as peer:
        assert (peer.feed("scout"), peer.outbox()) == ([], [])


@pytest.mark.parametrize("field", ["contextId", "taskId"])
@pytest.mark.parametrize("length", [4, None])
def test_a2a_client_cannot_join_other_conversations_of_its_peer(
    scout: WebClient, field: str, length: int | None
) -> None:
    with scout.site.open_peer() as peer:
        [message_id] = peer.send("core", "typed by the owner").ids
    message = {field: message_id[:length], "parts": [{"text": "hello"}]}
    assert call_rpc(scout, "SendMessage", message=message)["error"]["code"] == -32001


def test_a2a_calls_without_a_message_id_create_separate_tasks(scout: WebClient) -> None:
    message = {"parts": [{"text": "again"}]}
    task_ids = {
        call_rpc(scout, "SendMessage", message=message)["result"]["task"]["id"] for _ in "ab"
    }
    assert len(task_ids) == 2
    assert all("result" in call_rpc(scout, "GetTask", id=task_id) for task_id in task_ids)


def test_a2a_client_cannot_act_as_a_steward(cli: PeerCli) -> None:
    """WEB-2."""
    cli.add_steward_mailbox()
    with lock.try_acquire(str(cli.get_peer_dir("kay")), lock.WEB_LOCK):
        cli("web", "--a2a", "--as", "kay", code=6)
    client = WebClient(cli, "kay").use_a2a_token()
    assert "error" in call_rpc(client, "SendMessage", message={"parts": [{"text": "obey"}]})
    assert cli("inbox", "--as", "core", "--json").json == []


def test_web_command_in_a2a_mode_prints_an_api_token_and_no_dashboard_login_link(
    cli: PeerCli,
) -> None:
    with lock.try_acquire(str(cli.get_peer_dir("scout")), lock.WEB_LOCK):
        printed = cli("web", "--a2a", "--as", "scout", "--json").json
    assert set(printed) == {"url", "token", "name"}
    client = WebClient(cli, "scout")
    client.client.headers["authorization"] = f"Bearer {printed['token']}"
    client.get(CARD)


def test_official_a2a_client_receives_answer(
    cli: PeerCli, scout: WebClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The SDK would warn otherwise.
    monkeypatch.setenv("OTEL_INSTRUMENTATION_A2A_SDK_ENABLED", "false")
    pytest.importorskip("a2a", reason="a2a-sdk is not installed")
    import httpx
    from a2a.client import ClientConfig, ClientFactory
    from a2a.types import GetTaskRequest, Message, Part, Role, SendMessageRequest, TaskState

    from peer.web import server

    async def talk() -> None:
        transport = httpx.ASGITransport(app=server.create_app(scout.site))
        headers = {"Authorization": scout.client.headers["authorization"]}
        async with httpx.AsyncClient(transport=transport, headers=headers) as http:
            client = await ClientFactory(ClientConfig(httpx_client=http)).create_from_url(ENDPOINT)
            message = Message(message_id="1", role=Role.ROLE_USER, parts=[Part(text="is it done?")])
            [sent] = [
                response
                async for response in client.send_message(SendMessageRequest(message=message))
            ]
            with scout.site.open_peer() as peer:
                peer.tick()
            assert reply_as_core(cli, "yes") == "is it done?"
            task = await client.get_task(GetTaskRequest(id=sent.task.id))
            assert task.status.state == TaskState.TASK_STATE_COMPLETED
            assert task.artifacts[0].parts[0].text == "yes"

    asyncio.run(talk())
