"""The Telegram bot runs each message from its user once, and ignores everyone else."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.channels.bots import telegram
from peer.coding.tasks.worker.loop import run_slot, run_worker
from peer.coding.tasks.worker.methods import make_task_runner
from peer.home.config import settings
from peer.home.config.channel_settings import TELEGRAM
from peer.home.local_peer import LocalPeer
from peer.interfaces import operation as operations
from peer.interfaces.chat.sync import sync_notifications
from peer.interfaces.operation import Result, list_operations, operation
from tests.support.homes import tasks as homes
from tests.support.servers.json_server import serve_json
from tests.support.tasks import submit
from tests.support.tasks.network import (
    make_governed_network,
    make_run_rule,
    run_ready_tasks,
    start_task,
)


class Chat:
    """A fake Telegram chat with the bot of the steward kay."""

    def __init__(self) -> None:
        self.network = make_governed_network()
        self.kay = self.network.peers["kay"]
        self.status = 200
        self.updates: list[dict[str, Any]] = []
        self.sent_texts: list[str] = []

    def respond(self, body: dict[str, Any]) -> tuple[int, dict[str, Any]]:
        if "offset" in body:
            return 200, {"result": [None, {"update_id": "x"}, *self.updates[body["offset"] :]]}
        if "text" not in body:
            return 200, {}
        if self.status == 200 and body["chat_id"] == "42" and len(body["text"]) <= 4_096:
            self.sent_texts.append(body["text"])
        return self.status, {}

    def __call__(self, *texts: str, chat: int = 42, **fields: object) -> str:
        """Send texts to the bot, run a tick, a scan and a worker, and return the bot's messages."""
        for text in texts:
            message = {"chat": {"id": chat}, "text": text, **fields}
            self.updates.append({"update_id": len(self.updates), "message": message})
        self.sent_texts.clear()
        self.network.run_rounds(hours=0.1)
        sync_notifications(self.kay)
        run_worker(self.kay, make_task_runner)
        return "\n".join(self.sent_texts)


@pytest.fixture
def chat(monkeypatch: pytest.MonkeyPatch) -> Iterator[Chat]:
    fake_chat = Chat()
    monkeypatch.setenv("TELEGRAM_TOKEN", "123:abc")
    monkeypatch.setattr(telegram, "sleep_ms", lambda ms: None)
    with serve_json(fake_chat.respond) as (url, requests):
        fake_chat.kay.settings = settings.build_settings(
            {"telegram.chat": "42", "telegram.url": url}
        )
        yield fake_chat
    assert all(request["path"].startswith("/bot123:abc/") for request in requests)


@pytest.mark.costly
def test_only_a_command_starts_a_task_and_its_result_is_sent_once(chat: Chat) -> None:
    """PHONE-5."""
    chat("stop", "echo plain")
    assert "/report" in chat("/start")
    assert chat("/do echo thief", chat=13) == ""
    output = chat("/do echo hello")
    assert output.endswith("done: echo hello\n| hello")
    assert chat() == "", "nothing is sent twice"
    assert homes.count_tasks(chat.kay) == {"done": 1}
    assert chat(f"/show {output.split()[1]}").endswith("| hello")
    assert "1 task done" in chat("/report")
    assert chat(f"/do echo {'x' * 4_090}!").endswith("x!")


@pytest.mark.costly
def test_operation_for_the_chat_is_a_command_and_no_other_is(
    chat: Chat, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(operations, "_operations", {each.words: each for each in list_operations()})
    modules = [*operations._list_modules(""), (__name__, __file__)]
    monkeypatch.setattr(operations, "_list_modules", lambda noun, first="": modules)
    calls = []

    @operation("stock count", callers=("chat",), examples=[])
    def count(peer: LocalPeer, shelf: int, text: str, *, erase: bool = False) -> Result[None]:
        """Count a shelf."""
        calls.append((shelf, text, erase))
        return Result(None, ["ghp_" + "aB3d" * 9])

    assert "/count SHELF TEXT" in chat("/help")
    assert "aB3d" not in chat("/count 7 copper --erase")
    chat("/count 7", "/count seven copper")
    assert calls == [(7, "copper --erase", False)]
    assert chat("/retry abcd") == chat("/unknown abcd")
    assert chat("/retry") == chat("/move") == chat("/unknown")


@pytest.mark.costly
def test_chat_cannot_cancel_a_task_that_is_done(chat: Chat) -> None:
    task_id = chat("/do echo hello").split()[1]
    assert "terminal" in chat(f"/cancel {task_id}")
    assert homes.count_tasks(chat.kay) == {"done": 1}


@pytest.mark.costly
def test_result_for_the_chat_is_sent_while_other_tasks_are_open(chat: Chat) -> None:
    start_task(chat.kay, "sleep")
    chat.updates.append({"update_id": 0, "message": {"chat": {"id": 42}, "text": "/do echo hello"}})
    sync_notifications(chat.kay)
    run_slot(chat.kay, 1, make_task_runner(1))
    assert chat.sent_texts[-1].endswith("| hello")


def test_telegram_group_and_forwarded_messages_are_ignored(chat: Chat) -> None:
    chat("/do echo thief", forward_origin={})
    url = chat.kay.settings[TELEGRAM].url
    chat.kay.settings = settings.build_settings({"telegram.chat": "-42", "telegram.url": url})
    chat("/do echo thief", chat=-42)
    assert homes.count_tasks(chat.kay) == {}


@pytest.mark.costly
def test_inbox_messages_are_forwarded_to_telegram_without_credentials(chat: Chat) -> None:
    for number in range(25):
        chat.network.send("core", "kay", f"number {number}")
    chat.network.send("core", "kay", "ghp_" + "aB3d" * 9, encrypt=True)
    output = chat() + chat()
    assert output.count("\n| number") == 25
    assert "aB3d" not in output


def test_working_chat_ends_the_backoff_of_its_notifications(chat: Chat) -> None:
    chat.status = 502
    chat.network.send("core", "kay", "the shop is down")
    assert chat() == ""
    chat.status = 200
    chat.updates.append({"update_id": 0, "message": {"chat": {"id": 42}, "text": "/help"}})
    sync_notifications(chat.kay)  # No time has passed.
    assert chat.sent_texts[-1].endswith("| the shop is down")


def test_reply_is_sent_once_and_problem_raised_when_telegram_fails(chat: Chat) -> None:
    [message_id] = chat.network.send("core", "kay", "are you there?").ids
    assert f"/reply {message_id[:8]}" in chat()
    chat.status = 401
    chat(f"/reply {message_id[:8]} yes")
    assert "notification:telegram-chat" in chat.network.problem_keys("kay")
    chat.status = 200
    chat()
    assert len(homes.list_sent(chat.kay, 9)) == 1
    assert "Telegram" not in str(homes.list_problems(chat.kay))


@pytest.mark.costly
def test_approval_request_is_shown_but_cannot_be_approved_in_chat(chat: Chat) -> None:
    """PHONE-5."""
    core = chat.network.peers["core"]
    chat.network.sign_charter(make_run_rule("agent", "approve"))
    chat.network.tick("core")
    task = submit.add_task(core, "empty the cellar")
    output = chat()
    assert "(agent): empty the cellar" in output
    assert "your steward key" in chat(f"/approve {output.partition('peer approve ')[2][:8]}")
    assert chat() == ""
    assert homes.get_task(core, task.id).awaiting_approval


@pytest.mark.costly
def test_text_that_telegram_split_becomes_one_task(
    chat: Chat, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = "/do echo " + "step passed " * 700 + "the end"
    late_parts = [{"update_id": 2, "message": {"chat": {"id": 42}, "text": text[8_192:]}}]
    monkeypatch.setattr(telegram, "sleep_ms", lambda ms: chat.updates.append(late_parts.pop()))
    chat(text[:4_096], text[4_096:8_192])
    assert [task.text for task in homes.list_tasks(chat.kay, "done")] == [text[4:]]
    chat("/do echo one", "/do echo two")
    assert homes.count_tasks(chat.kay) == {"done": 3}


def test_unusable_message_gets_a_reply_only_in_the_configured_chat(chat: Chat) -> None:
    for chat_id in (13, 42):
        photo = {"chat": {"id": chat_id}, "photo": [{"file_id": "a"}], "caption": "/do echo photo"}
        chat.updates.append({"update_id": len(chat.updates), "message": photo})
        edit = {"chat": {"id": chat_id}, "text": "/do echo edit"}
        chat.updates.append({"update_id": len(chat.updates), "edited_message": edit})
        chat("/do echo forward", chat=chat_id, forward_origin={})
        assert len(chat.sent_texts) == (3 if chat_id == 42 else 0)
    assert homes.count_tasks(chat.kay) == {}


@pytest.mark.parametrize(
    ("content", "is_usable"),
    [
        ("123:abc\r\n".encode("utf-8-sig"), True),
        ("123:abc\r\n".encode("utf-16"), True),
        (b"123:abc\xff", False),
        (b"TOKEN=123:abc", False),
        (b"", False),
    ],
)
def test_token_file_works_or_is_reported(
    chat: Chat, tmp_path: Path, content: bytes, is_usable: bool
) -> None:
    (tmp_path / "token").write_bytes(content)
    values = {"telegram.chat": "42", "telegram.token": str(tmp_path / "token")}
    chat.kay.settings = settings.build_settings(
        {**values, "telegram.url": chat.kay.settings[TELEGRAM].url}
    )
    assert bool(chat("/report")) == is_usable
    assert ("notification:telegram-chat" in chat.network.problem_keys("kay")) != is_usable
    assert "123:abc" not in str(homes.list_problems(chat.kay))


@pytest.mark.costly
@pytest.mark.parametrize("is_reply", [False, True])
def test_task_question_is_shown_once_and_can_be_answered(chat: Chat, is_reply: bool) -> None:
    task = start_task(chat.kay, "echo hello")
    homes.apply_task_event(chat.kay, task, "asked", chat.kay.clock.wall_ms(), question="Tabs?")
    question = chat()
    assert question.count("Tabs?") == 1
    assert chat() == ""
    if is_reply:
        chat("use spaces", reply_to_message={"from": {"is_bot": True}, "text": question})
    else:
        chat(f"/answer {task.id[:8]} use spaces")
    assert homes.count_tasks(chat.kay) == {"done": 1}
    assert "use spaces" in homes.list_task_notes(chat.kay, task)[-1].text


@pytest.mark.costly
def test_chat_steers_and_cancels_another_machines_task_but_keeps_its_result(
    chat: Chat, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ORDER-3."""
    network, server = chat.network, chat.network.peers["scout"]
    network.roles = {"kay": ("owner", "squad/kay"), "scout": ("squad/kay",)}
    network.sign_roster(network.members())
    monkeypatch.setattr("peer.interfaces.orders.sleep_ms", lambda _: network.tick("scout"))
    network.run_rounds(2)
    done = submit.add_task(server, "Count")
    run_ready_tasks(server)
    task = start_task(server)
    network.run_rounds(2, hours=0.01)
    chat(f"/reply {task.id[:8]} Use blue.", f"/requests cancel {task.id[:8]}")
    assert [note.text for note in homes.list_task_notes(server, task)] == ["Use blue."]
    assert homes.get_task(server, task.id).state == "cancelled"
    assert "terminal" in chat(f"/requests cancel {done.id[:8]}")
