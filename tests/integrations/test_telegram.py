"""The owner's chat: what is typed there is done once, and nobody else is heard."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from peer.core import settings
from peer.storage.task_options import TaskOptions
from peer.tasks import queue
from peer.worker.loop import run_worker
from peer.worker.methods import make_task_runner
from tests.support import homes
from tests.tasks.test_approvals import governed
from tests.worker.test_api_agent import model


class Chat:
    """The bot of the steward kay."""

    def __init__(self) -> None:
        self.network = governed()
        self.kay = self.network.peers["kay"]
        self.status = 200
        self.typed: list[dict[str, Any]] = []
        self.said: list[str] = []

    def bot(self, body: dict[str, Any]) -> tuple[int, dict[str, Any]]:
        if "offset" in body:
            return 200, {"result": [None, {"update_id": "x"}, *self.typed[body["offset"] :]]}
        if self.status == 200 and body["chat_id"] == "42" and len(body["text"]) <= 4_096:
            self.said.append(body["text"])
        return self.status, {}

    def __call__(self, *texts: str, chat: int = 42, **more: object) -> str:
        """What comes back after one tick with its worker."""
        for text in texts:
            message = {"chat": {"id": chat}, "text": text, **more}
            self.typed.append({"update_id": len(self.typed), "message": message})
        self.said.clear()
        self.network.run_rounds(hours=0.1)
        run_worker(self.kay, make_task_runner)
        return "\n".join(self.said)


@pytest.fixture
def chat(monkeypatch: pytest.MonkeyPatch) -> Iterator[Chat]:
    made = Chat()
    monkeypatch.setenv("TELEGRAM_TOKEN", "123:abc")
    with model(made.bot) as (url, asked):
        made.kay.settings = settings.build_settings({"telegram.chat": "42", "telegram.url": url})
        yield made
    assert all(one["path"].startswith("/bot123:abc/") for one in asked)


def test_what_the_owner_types_is_done_and_answered_at_once(chat: Chat) -> None:
    assert "/report" in chat("/start")
    assert chat("echo thief", chat=13) == ""
    said = chat("echo hello")
    assert said.endswith("done: echo hello\n| hello")
    assert chat() == "", "all is told once"
    assert homes.count_tasks(chat.kay) == {"done": 1}
    assert chat(f"/show {said[:8]}").endswith("| hello")
    assert "1 task was done" in chat("/report")
    queue.add_task(chat.kay, "", method="report", options=TaskOptions(labels=("report",)))
    assert "1 task was done" in chat()
    assert chat(f"echo {'x' * 4_090}!").endswith("x!")


def test_no_group_is_heard_and_nothing_that_is_forwarded(chat: Chat) -> None:
    chat("echo thief", forward_origin={})
    url = chat.kay.settings.telegram.url
    chat.kay.settings = settings.build_settings({"telegram.chat": "-42", "telegram.url": url})
    chat("echo thief", chat=-42)
    assert homes.count_tasks(chat.kay) == {}


def test_every_message_is_told_but_no_secret(chat: Chat) -> None:
    for number in range(25):
        chat.network.send("core", "kay", f"number {number}")
    chat.network.send("core", "kay", "copper", encrypt=True)
    said = chat() + chat()
    assert said.count("\n| number") == 25
    assert "copper" not in said


def test_an_answer_is_sent_once_although_telegram_fails_and_that_is_said(chat: Chat) -> None:
    [asked] = chat.network.send("core", "kay", "are you there?").ids
    assert f"/reply {asked[:8]}" in chat()
    chat.status = 401
    chat(f"/reply {asked[:8]} yes")
    assert "Telegram cannot be used" in str(homes.list_notices(chat.kay))
    chat.status = 200
    chat()
    assert len(homes.list_sent(chat.kay, 9)) == 1
    assert "Telegram" not in str(homes.list_notices(chat.kay))


def test_what_wants_a_yes_is_shown_and_gets_none_there(chat: Chat) -> None:
    core = chat.network.peers["core"]
    task = queue.add_task(core, "empty the cellar", options=TaskOptions(risky=True))
    said = chat()
    assert "core wants to run by agent: empty the cellar" in said
    assert "only where your key is" in chat(f"/approve {said.partition('peer approve ')[2][:8]}")
    assert chat() == ""
    assert homes.get_task(core, task.id).awaiting_approval
