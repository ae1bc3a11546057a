"""A button decides one request as it was shown, and replies reach another machine's agent."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from peer import Peer, Turn
from peer.agents.turn import run_turn_in_process
from peer.channels.formatting import format_notification
from peer.channels.notification import Notification
from peer.interfaces.chat import news
from peer.interfaces.chat.reading import read_chats
from peer.interfaces.chat.sync import sync_notifications
from peer.interfaces.views.action_items import list_action_items
from peer.trust.approvals.decisions import decide, list_pending
from soma_protocol.records import replace
from tests.support.agent_machines import create_laptop
from tests.support.bots.chats import make_chat, refuse_process, shout
from tests.support.bots.memory import MemoryPhone
from tests.support.copies import Shop
from tests.support.shared_approvals import Refunds, ask_for_refund, install_refunds

__all__ = ["make_chat"]

pytestmark = pytest.mark.costly


def test_only_the_first_press_of_the_owner_decides_its_request(make_chat, monkeypatch) -> None:
    """PHONE-4."""
    install_refunds(monkeypatch)
    chat = make_chat(clerk=shout)
    requests = [ask_for_refund(chat.owner, f"order {number}\nin full") for number in range(3)]
    first, second, third = chat()
    assert "in full" in first.text
    chat.press(first, "Approve", origin="stranger")
    chat("yes", reply_to=first)
    assert Refunds.decisions == []
    Refunds.texts[2] += " twice"
    for message, label in ((first, "Approve"), (first, "Deny"), (second, "Deny")):
        chat.press(message, label)
    chat.press(third, "Approve")
    chat.press_data(third, "y:nonsense")
    chat()
    decided = [(each.id, each.state) for each in Refunds.decisions]
    assert decided == [(requests[0].id, "approved"), (requests[1].id, "denied")]
    assert first.buttons == second.buttons == third.buttons == {}


def test_approval_that_is_decided_during_a_scan_is_not_sent_again(make_chat, monkeypatch) -> None:
    """NOTIFY-1."""
    install_refunds(monkeypatch)
    chat = make_chat(clerk=shout)
    ask_for_refund(chat.owner)
    [message] = chat()

    def list_and_decide(peer, **options):
        items = list_action_items(peer, **options)
        for approval in list_pending(peer):
            decide(peer, approval, approve=True)
        return items

    monkeypatch.setattr(news, "list_action_items", list_and_decide)
    chat()
    assert (len(Refunds.decisions), chat.messages[-1]) == (1, message)


def test_button_of_an_earlier_equal_request_does_nothing(make_chat, monkeypatch) -> None:
    """PHONE-4."""
    install_refunds(monkeypatch)
    chat = make_chat(clerk=shout)
    earlier = replace(ask_for_refund(chat.owner), at="2020-01-01T00:00:00Z")
    [part] = format_notification(chat.bot, Notification("key", earlier.text, approval=earlier))
    chat.bot.send_part(part)
    chat.press(chat.messages[-1], "Approve")
    chat()
    assert Refunds.decisions == []


def test_request_has_an_approve_button_only_after_all_of_it(make_chat, monkeypatch) -> None:
    """PHONE-4."""
    install_refunds(monkeypatch)
    chat = make_chat(clerk=shout)
    ask_for_refund(chat.owner, "§" * 5_000 + "\u202e[a](b)")
    *earlier, last = chat()
    assert "".join(chat.texts).count("§") >= 5_000
    assert ("[a](b)" in last.text, "\u202e" in last.text) == (True, False)
    assert "Approve" in last.buttons
    assert not any(part.buttons for part in earlier)
    for text in ("x" * 17_000, "pay ghp_" + "aB3d" * 9):
        ask_for_refund(chat.owner, text)
        last = chat()[-1]
        assert ("Approve" in last.buttons, "peer approve" in last.text) == (False, True)


@pytest.fixture
def phone(monkeypatch: pytest.MonkeyPatch) -> MemoryPhone:
    return MemoryPhone().install(monkeypatch)


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, phone: MemoryPhone) -> Iterator[Shop]:
    """Yield machines of which the laptop reads the chat, and the server has the agent."""
    monkeypatch.setattr("peer.engines.environment.start_user_process", refuse_process)
    laptop = create_laptop(tmp_path, monkeypatch)
    for key, value in phone.write_settings(tmp_path).items():
        laptop("config", "set", key, value)
    with closing(Shop(laptop)) as machines:
        for peer in (machines.kay, machines.host, machines.kay):
            machines.tick()
            sync_notifications(peer)
        yield machines


@pytest.mark.parametrize("is_late", [False, True])
def test_press_is_decided_by_the_host_before_the_request_reaches_the_reader(
    shop: Shop, phone: MemoryPhone, is_late: bool
) -> None:
    """PHONE-4."""
    shop.ask("Remember it.", lambda turn: str(turn.propose("AGENTS.md", "Use euros.")))
    sync_notifications(shop.host)
    [message] = [each for each in phone.messages if each.buttons]
    [request] = list_pending(shop.host)
    assert list_pending(shop.kay) == []
    if is_late:
        decide(shop.host, request, approve=False)
    phone.press(message, "Approve")
    phone.press(message, "Approve")
    read_chats(shop.kay)
    shop.tick(shop.host, shop.host, shop.kay)
    sync_notifications(shop.kay)
    path = shop.directory / "AGENTS.md"
    assert (path.exists() and "Use euros." in path.read_text()) != is_late
    assert sum("had no effect" in text for text in phone.texts) == is_late


def test_reply_to_a_later_part_answers_a_question_that_another_machine_sent(
    shop: Shop, phone: MemoryPhone
) -> None:
    """PHONE-2."""
    questions: list[str] = []
    answers: list[tuple[str, str | None, str]] = []

    def read_answers(turn: Turn) -> None:
        answers.extend((each.kind, each.re, each.authority) for each in turn.messages)

    shop.ask("Paint.", lambda turn: questions.append(turn.ask("server", "Which colour? " * 300)))
    sync_notifications(shop.host)
    _, second, *_ = (each for each in phone.messages if "colour" in each.text)
    phone.type("blue", reply_to=second)
    for _ in range(2):
        read_chats(shop.kay)
        shop.tick()
    run_turn_in_process(shop.agent, read_answers, Peer.from_local)
    assert answers == [("answer", questions[0], "owner")]


def test_pause_names_the_machine_that_has_not_confirmed(
    shop: Shop, phone: MemoryPhone, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.interfaces.orders.sleep_ms", shop.clock.advance)
    phone.type("/pause")
    read_chats(shop.kay)
    assert phone.texts[-1].startswith("! clerk")
    assert "server" in phone.texts[-1]
    shop.tick()
    assert shop.server("agent", "list", "--json").json[0]["state"] == "paused"
