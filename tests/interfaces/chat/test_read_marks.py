"""The messages that a chat has delivered become read when the owner next acts in it."""

from __future__ import annotations

from typing import Literal

import pytest

from peer.channels.bots.base import SendError
from soma_protocol import DAY_MS
from tests.support.bots.chats import TeamChat, make_chat, shout
from tests.support.shared_approvals import ask_for_refund, install_refunds

__all__ = ["make_chat"]

pytestmark = pytest.mark.costly


def report(chat: TeamChat, text: str, kind: Literal["note", "question"] = "note") -> None:
    chat.team.api("clerk").send(chat.owner.name, text, kind=kind)
    chat()


def list_unread(chat: TeamChat) -> list[str]:
    return sorted(message.text for message in chat.team.api().inbox())


def list_needs(chat: TeamChat) -> list[str]:
    return [item.kind for item in chat.team.api().status().action_items if item.needs_user]


def test_message_of_the_owner_marks_all_but_questions_even_days_later(make_chat) -> None:
    """PHONE-10."""
    chat = make_chat(clerk=shout)
    chat("answer")
    report(chat, "NOTE")
    report(chat, "QUESTION", "question")
    chat.team.clock.advance(3 * DAY_MS)
    chat("hello", origin="stranger")
    assert list_unread(chat) == ["ANSWER", "NOTE", "QUESTION"]
    chat("/status")
    assert list_unread(chat) == ["QUESTION"]


def test_press_marks_messages_and_leaves_other_approvals_open(make_chat, monkeypatch) -> None:
    """PHONE-10."""
    install_refunds(monkeypatch)
    chat = make_chat(clerk=shout)
    report(chat, "NOTE")
    for order in ("order 1", "order 2"):
        ask_for_refund(chat.owner, order)
    for message, needs in zip(chat(), (["approval"], []), strict=True):
        chat.press(message, "Approve")
        chat()
        assert (list_unread(chat), list_needs(chat)) == ([], needs)


@pytest.mark.parametrize("is_permanent", [False, True])
def test_message_that_has_not_reached_the_chat_stays_unread(
    make_chat, monkeypatch, is_permanent: bool
) -> None:
    """PHONE-10."""
    chat = make_chat(clerk=shout)
    send_part = type(chat.bot).send_part

    def refuse_note(bot, part) -> None:
        if "NOTE" in repr(part):
            raise SendError("refused", is_permanent=is_permanent)
        send_part(bot, part)

    monkeypatch.setattr(type(chat.bot), "send_part", refuse_note)
    report(chat, "NOTE")
    chat("/status")
    assert list_unread(chat) == ["NOTE"]
