"""Conversations with agents through Telegram, and notifications about them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from peer import Turn
from peer.agents.runner import launcher
from peer.extensions.chat.scan import is_scan_due
from peer.extensions.chat.settings import TELEGRAM
from peer.extensions.chat.sync import list_notifications, sync_notifications
from peer.home.config.settings import build_settings
from peer.home.storage.mail.received import ReceivedStore
from tests.agents.conftest import make_team
from tests.support.servers.json_server import serve_json
from tests.support.turns import OWNER, Team

__all__ = ["make_team"]


class Chat:
    """A fake Telegram chat with the bot of a team's owner."""

    def __init__(self, team: Team) -> None:
        self.team = team
        self.updates: list[dict[str, Any]] = []
        self.sent_texts: list[str] = []

    def respond(self, body: dict[str, Any]) -> tuple[int, dict[str, Any]]:
        if "offset" in body:
            return 200, {"result": self.updates[body["offset"] :]}
        self.sent_texts.append(body["text"])
        return 200, {}

    def __call__(self, text: str = "", *, quoted: str = "") -> list[str]:
        """Send a text, as a reply if `quoted` is set, let the team run, and return the replies."""
        message: dict[str, Any] = {"chat": {"id": 42}, "text": text}
        if quoted:
            message["reply_to_message"] = {"from": {"is_bot": True}, "text": quoted}
        if text:
            self.updates.append({"update_id": len(self.updates), "message": message})
        self.sent_texts.clear()
        for _ in range(3):
            sync_notifications(self.team[OWNER])
            self.team.run()
        return list(self.sent_texts)


@pytest.fixture
def make_chat(make_team, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., Chat]]:
    monkeypatch.setenv("TELEGRAM_TOKEN", "123:abc")
    monkeypatch.setattr(launcher, "start_turn", lambda *_: None)  # The team runs the turns.
    with ExitStack() as stack:

        def make(**functions: Any) -> Chat:
            chat = Chat(make_team(**functions))
            url, _ = stack.enter_context(serve_json(chat.respond))
            chat.team[OWNER].settings = build_settings({"telegram.chat": "42", "telegram.url": url})
            return chat

        yield make


def shout(turn: Turn) -> str:
    return turn.messages[0].text.upper()


@pytest.mark.costly
def test_answer_returns_to_the_chat_and_a_reply_continues_the_thread(make_chat) -> None:
    chat = make_chat(research=shout)
    _, answer = chat("/ask Research what does Birch charge?")
    assert answer.endswith("| WHAT DOES BIRCH CHARGE?")
    _, second_answer = chat("and Alder?", quoted=answer)
    assert second_answer.endswith("| AND ALDER?")
    first, second = (briefing.messages[0] for briefing in chat.team.briefings["research"])
    assert first.thread == second.thread
    assert chat() == []


@pytest.mark.costly
def test_unknown_agent_is_refused_with_the_names_of_the_others(make_chat) -> None:
    chat = make_chat(research=shout)
    [refusal] = chat("/ask core hello")
    assert "research" in refusal
    assert chat.team.read_inbox() == []
    assert "/ask" in chat("/help")[0]


@pytest.mark.costly
@pytest.mark.parametrize("tool", ["ask", "send", "alert"])
def test_initiative_of_an_agent_reaches_each_channel_once_and_gets_the_reply(
    make_chat, tool: str
) -> None:
    def write(turn: Turn) -> None:
        if turn.messages[0].text == "start":
            getattr(turn, tool)(*[OWNER] * (tool != "alert"), "The shop is down.")

    chat = make_chat(ops=write)
    team = chat.team
    chat()
    team.api().send("ops", "start")
    team.run(2)
    assert is_scan_due(team[OWNER])
    assert len(list(list_notifications(team[OWNER]))) == 1
    [text] = chat()
    assert "The shop is down." in text
    chat("Restart it.", quoted=text)
    assert team.list_texts("ops")[-1] == ["Restart it."]


@pytest.mark.costly
def test_chat_says_how_to_save_the_file_of_a_message(make_chat) -> None:
    def send_report(turn: Turn) -> None:
        turn.send(OWNER, "The report.", attachments=[__file__])

    chat = make_chat(ops=send_report)
    chat()
    chat.team.api().send("ops", "start")
    chat.team.run(2)
    [text] = chat()
    assert "--save" in text


@pytest.mark.costly
def test_agents_that_pause_for_one_reason_cause_one_notification(make_chat) -> None:
    chat = make_chat(research=shout, writing=shout)
    team = chat.team
    counts = []
    for name in ("research", "writing"):
        team.configure(name, directory=str(team.network.base / "unmounted"))
        team.run()
        counts.append(len(chat()))
    assert counts == [1, 0]
    assert [item.kind for item in team.api().action_items()] == ["paused_agent"]


@pytest.mark.costly
def test_pause_of_an_agent_makes_a_scan_due(make_chat) -> None:
    chat = make_chat(research=shout)
    team = chat.team
    chat()
    assert not is_scan_due(team[OWNER])
    (team.network.base / "research").rmdir()
    team.run()
    assert is_scan_due(team[OWNER])


@pytest.mark.costly
def test_scan_during_a_tick_is_repeated_once_its_mail_is_processed(make_chat, monkeypatch) -> None:
    chat = make_chat(research=shout)
    owner = chat.team[OWNER]
    with monkeypatch.context() as patch:
        patch.setattr(ReceivedStore, "count_ready_items", lambda _: [(1, "", 2, 1)])
        sync_notifications(owner)
        assert not is_scan_due(owner)
    assert is_scan_due(owner)


def test_agent_ignores_the_notification_targets_in_the_environment(make_team, monkeypatch) -> None:
    team = make_team(research=shout)
    monkeypatch.setenv("PEER_TELEGRAM_CHAT", "42")
    chats = [team.network.open(name).settings[TELEGRAM].chat for name in (OWNER, "research")]
    assert chats == ["42", ""]
