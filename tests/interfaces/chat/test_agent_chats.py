"""Notifications about agents in a chat, and replies to them."""

from __future__ import annotations

import pytest

from peer import Turn
from peer.channels.scan import is_scan_due
from peer.home.config.channel_settings import TELEGRAM
from peer.home.storage.mail.received import ReceivedStore
from peer.interfaces.chat.sync import sync_notifications
from tests.agents.conftest import make_team
from tests.support.bots.chats import make_chat, shout
from tests.support.turns import OWNER

__all__ = ["make_chat", "make_team"]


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
    [message] = chat()
    assert "The shop is down." in message.text
    chat("Restart it.", reply_to=message)
    assert team.list_texts("ops")[-1] == ["Restart it."]


@pytest.mark.costly
def test_chat_says_how_to_save_a_file_that_is_too_large(make_chat) -> None:
    chat = make_chat(ops=shout)
    chat.bot.max_upload_bytes = 10
    chat.team.api("ops").send(OWNER, "The report.", attach=[__file__])
    [message] = chat()
    assert "--save" in message.text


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
