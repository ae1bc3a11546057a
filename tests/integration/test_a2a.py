"""`/a2a/NAME`: programs that speak A2A write to peers, and get their answers."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from peer.api.peer import Peer
from tests.integration.typist import Typist, settled
from tests.integration.visitor import ORIGIN, Visitor

WHERE = f"{ORIGIN}/a2a/core"


@pytest.fixture
def typist(tmp_path: Path) -> Typist:
    return settled(tmp_path)


@pytest.fixture
def scout(typist: Typist) -> Visitor:
    return Visitor(typist, "scout").enter()


def answers(typist: Typist, text: str) -> str:
    """What core finds in its inbox, and answers."""
    with Peer.open(home=str(typist.home), name="core") as core:
        [found] = core.inbox()
        core.reply(found.id, text)
        core.tick()
        return found.text


def call(visitor: Visitor, method: str, to: str = "core", **params: Any) -> Any:
    asked = {"jsonrpc": "2.0", "id": 7, "method": method, "params": params}
    reply = visitor.client.post(f"/a2a/{to}", json=asked, headers={"origin": ORIGIN})
    assert reply.json()["id"] == 7
    return reply.json()


def test_a_message_reaches_the_inbox_and_its_task_ends_with_the_answer(
    typist: Typist, scout: Visitor
) -> None:
    message = {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "is it done?"}]}
    task = call(scout, "SendMessage", message=message)["result"]["task"]
    assert task["status"]["state"] == "TASK_STATE_SUBMITTED"
    with scout.site.peer() as peer:
        peer.tick()
    assert answers(typist, "yes") == "is it done?"
    task = call(scout, "GetTask", id=task["id"])["result"]
    assert task["status"]["state"] == "TASK_STATE_COMPLETED"
    assert [one["parts"] for one in task["artifacts"]] == [[{"text": "yes"}]]
    again = call(scout, "SendMessage", message=message | {"contextId": task["contextId"]})
    assert again["result"]["task"]["contextId"] == task["contextId"]
    assert call(scout, "GetTask", "librarian", id=task["id"])["error"]["code"] == -32001


def test_a_repeated_call_sends_nothing(typist: Typist, scout: Visitor) -> None:
    def sent(by: Visitor, id_: str) -> Any:
        message = {"messageId": id_, "parts": [{"text": "pay the bill"}]}
        return call(by, "SendMessage", message=message)["result"]["task"]["id"]

    assert sent(scout, "1") == sent(Visitor(typist, "scout").enter(), "1") != sent(scout, "2")
    with Peer.open(home=str(typist.home), name="core") as core:
        assert len(core.inbox()) == 2


def test_a_card_says_what_a_peer_published_about(typist: Typist, scout: Visitor) -> None:
    with Peer.open(home=str(typist.home), name="core") as core:
        core.share("copper conducts", topics=["metal"])
        core.tick()
    with scout.site.peer() as peer:
        peer.tick()
    card = scout.client.get(f"{WHERE}/.well-known/agent-card.json").json()
    assert card["skills"][0]["tags"] == ["metal"]
    assert card["supportedInterfaces"][0]["url"] == WHERE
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
def test_what_cannot_be_done_is_said(
    scout: Visitor, method: str, params: dict[str, Any], code: int
) -> None:
    assert call(scout, method, **params)["error"]["code"] == code


def test_the_official_client_gets_an_answer(
    typist: Typist, scout: Visitor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OTEL_INSTRUMENTATION_A2A_SDK_ENABLED", "false")  # or it warns
    pytest.importorskip("a2a", reason="a2a-sdk is not installed")
    import httpx
    from a2a.client import ClientConfig, ClientFactory
    from a2a.types import GetTaskRequest, Message, Part, Role, SendMessageRequest, TaskState

    from peer.web import server

    async def talk() -> None:
        there = httpx.ASGITransport(app=server.app_of(scout.site))
        async with httpx.AsyncClient(transport=there, headers={"Origin": ORIGIN}) as http:
            await http.get(f"{ORIGIN}/enter", params={"t": scout.link()})
            client = await ClientFactory(ClientConfig(httpx_client=http)).create_from_url(WHERE)
            said = Message(message_id="1", role=Role.ROLE_USER, parts=[Part(text="is it done?")])
            [sent] = [one async for one in client.send_message(SendMessageRequest(message=said))]
            with scout.site.peer() as peer:
                peer.tick()
            assert answers(typist, "yes") == "is it done?"
            task = await client.get_task(GetTaskRequest(id=sent.task.id))
            assert task.status.state == TaskState.TASK_STATE_COMPLETED
            assert task.artifacts[0].parts[0].text == "yes"

    asyncio.run(talk())
