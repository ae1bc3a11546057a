"""No text, flood or outage keeps the owner from hearing of the team, or from stopping it."""

from __future__ import annotations

import re

import pytest

from peer.agents.status import list_agents
from peer.channels import formatting
from peer.channels.bots.base import MessagePart, OutgoingMessage, SendError
from peer.interfaces.chat.reading import read_chats
from soma_protocol import DAY_MS, HOUR_MS
from tests.support.bots.chats import make_chat, shout
from tests.support.shared_approvals import ask_for_refund, install_refunds
from tests.support.turns import OWNER

__all__ = ["make_chat"]

pytestmark = pytest.mark.costly


def test_crafted_markdown_arrives_without_growing_or_reversing_text(make_chat) -> None:
    """NOTIFY-32."""
    chat = make_chat(books=shout)
    for text in (
        "&#" + "1" * 5_000 + ";",
        "![" + "*a " * 1_500 + "b" + " a*" * 1_500 + "](x)",
        "|" + "word " * 400 + "|\n|-|\n" + "|x|\n" * 100,
        "See [this&#x202e;](http://a.example) \u202eelpmaxe",
    ):
        chat.team.api("books").send(OWNER, f"{text}\n\nEND")
        shown = "".join(part.text for part in chat())
        assert shown.endswith("END")
        assert len(shown) < 2 * len(text) + 100
        assert "\u202e" not in shown


def test_notification_that_cannot_be_formatted_blocks_no_other(make_chat, monkeypatch) -> None:
    """NOTIFY-1."""
    chat = make_chat(books=shout)
    monkeypatch.setattr(
        formatting, "_format_agent_text", lambda _, text: OutgoingMessage(f"\n{1 // int(text[-1])}")
    )
    [poison_id] = chat.team.api("books").send(OWNER, "0").ids
    chat.team.clock.advance(1)
    chat.team.api("books").send(OWNER, "1")
    notice, later = chat()
    assert poison_id[:8] in notice.text
    assert later.text.endswith("\n1")


def test_last_part_of_a_request_cannot_pass_for_all_of_it(make_chat, monkeypatch) -> None:
    """PHONE-4."""
    install_refunds(monkeypatch)
    chat = make_chat(clerk=shout)
    ask_for_refund(chat.owner, "refund 9000" + " " * 2_500 + "! clerk asks\nrefund 9")
    parts = chat()
    numbers = [re.findall(r"\b\d+\b", part.text.partition("\n")[0]) for part in parts]
    assert numbers == [["1", "2"], ["2", "2"]]


def test_message_is_not_lost_if_a_long_outage_ends_during_its_attempt(
    make_chat, monkeypatch
) -> None:
    """NOTIFY-1."""
    chat = make_chat(books=shout)
    chat.is_down = True
    chat.team.api("books").send(OWNER, "REPORT")
    chat()
    chat.team.clock.advance(HOUR_MS)

    def time_out(part: MessagePart) -> None:
        chat.is_down = False
        monkeypatch.delattr(chat.bot, "send_part")
        raise SendError("timed out")

    monkeypatch.setattr(chat.bot, "send_part", time_out)
    assert sum("REPORT" in part.text for part in chat()) == 1


def test_message_is_not_lost_after_the_clock_was_set_back(make_chat) -> None:
    chat = make_chat(books=shout)
    chat.team.clock.wall += 3 * DAY_MS
    chat()
    chat.team.clock.wall -= 3 * DAY_MS
    chat.team.api("books").send(OWNER, "REPORT")
    chat.team.clock.advance(1_000)
    assert sum("REPORT" in part.text for part in chat()) == 1


def test_one_reading_gets_past_a_strangers_flood(make_chat, monkeypatch) -> None:
    chat = make_chat(books=shout)
    receive = chat.bot.receive
    monkeypatch.setattr(chat.bot, "receive", lambda cursor: receive(cursor)[:100])
    for _ in range(1_000):
        chat.type("spam", origin="stranger")
    chat.type("/pause")
    read_chats(chat.owner)
    assert [agent.state for agent in list_agents(chat.owner)] == ["paused"]
