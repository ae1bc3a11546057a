"""The owner reads, corrects and bounds a real agent's calls from a phone."""

from __future__ import annotations

import json
import tomllib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from copy import copy
from pathlib import Path
from typing import Any

import pytest

from peer import CallPendingError, Peer, Turn
from peer.agents.connections.clients import send_approved_calls
from peer.agents.connections.transport import Call, Reply
from peer.agents.turn import run_turn_in_process
from peer.bus.mail import approvals
from peer.home.config.settings import load_settings
from peer.interfaces.chat.reading import keep_reading
from peer.interfaces.chat.sync import sync_notifications
from peer.interfaces.views.action_items import list_action_items
from peer.trust.approvals.decisions import decide, list_pending, list_rules
from peer.trust.approvals.kinds import format_id
from tests.support.agent_machines import create_laptop
from tests.support.bots.chats import refuse_process
from tests.support.bots.discord import DiscordServer
from tests.support.bots.memory import MemoryPhone
from tests.support.bots.phone import Phone, ShownMessage
from tests.support.bots.server import LocalServer
from tests.support.bots.telegram import TelegramServer
from tests.support.copies import Shop
from tests.support.polling import wait_until
from tests.support.turns import AcceptingService

pytestmark = pytest.mark.costly

REFUND = {"order": "A-1042", "amount": 500, "note": "Sorry.\nThe vase was broken."}


class Desk(AcceptingService):
    """The agent clerk on the server, its connection's service, and the owner's phone.

    Attributes:
        reader: The machine that reads the chat.
        bodies: The body of each call that has reached the service.
    """

    def __init__(self, shop: Shop, phone: Phone, *, is_remote: bool) -> None:
        self.shop, self.phone = shop, phone
        self.reader = shop.kay if is_remote else shop.host
        self.bodies: list[Any] = []
        self.rounds: Any = keep_reading(self.reader, phone.account.service)
        self.sync()
        self.restart()

    def send(self, call: Call, idempotency_key: str) -> Reply:
        self.bodies.append(json.loads(call.data))
        return super().send(call, idempotency_key)

    def close_bot(self) -> None:
        self.rounds.close()

    def restart(self) -> None:
        """Replace the bot, as a new process would."""
        self.close_bot()
        if isinstance(server := self.phone, DiscordServer):
            wait_until(lambda: not server.has_listener)
        self.rounds = keep_reading(self.reader, self.phone.account.service)
        wait = next(self.rounds)
        if isinstance(self.phone, DiscordServer):  # A press needs the gateway.
            wait()

    def sync(self) -> list[ShownMessage]:
        """Let the machines exchange their mail and send calls, and return the bot's messages."""
        count, shop = len(self.phone.messages), self.shop
        for _ in range(2):
            shop.tick(shop.host, shop.agent, shop.kay)
            send_approved_calls(shop.agent, lambda connection: self)
            for peer in (shop.host, shop.kay):
                sync_notifications(peer)
        return self.phone.messages[count:]

    def call(self, *bodies: Any) -> list[ShownMessage]:
        """Let the agent make calls for a new request, and return the messages with buttons."""
        self.hold(*bodies)
        return [message for message in self.sync() if message.buttons]

    def hold(self, *bodies: Any) -> None:
        """Let the agent make calls for a new request, of which the laptop hears nothing yet."""

        def take_turn(turn: Turn) -> None:
            for body in bodies if any(not each.call for each in turn.messages) else ():
                with suppress(CallPendingError):
                    turn.call("shop", "POST", "/refunds", data=body, reason="The guest asked.")

        Peer.from_local(self.shop.host).send("clerk", "Refund the vase.", kind="question")
        self.shop.tick(self.shop.agent)
        while run_turn_in_process(self.shop.agent, take_turn, Peer.from_local, lambda _: self):
            self.shop.tick(self.shop.agent)

    def press(self, message: ShownMessage, *labels: str) -> ShownMessage:
        """Press a button, and then one of each answer. Return the last answer."""
        for label in labels:
            message = self._await_answer(lambda: self.phone.press(message, label))  # noqa: B023
        return message

    def type(self, text: str, **options: Any) -> ShownMessage:
        """Write to the bot, and return the last part of its answer."""
        return self._await_answer(lambda: self.phone.type(text, **options))

    def _await_answer(self, act: Callable[[], None]) -> ShownMessage:
        count = len(self.phone.messages)
        act()
        wait_until(lambda: next(self.rounds) and self.phone.messages[count:])
        return self.phone.messages[-1]

    def list_agent_mail(self) -> list[str]:
        """Return the texts that the agent has received, other than the test's requests."""
        messages = Peer.from_local(self.shop.agent).inbox(offline=True)
        return [each.text for each in messages if each.text != "Refund the vase."]

    def load_rules(self) -> list[Any]:
        """Return the rules in agent.toml."""
        definition = tomllib.loads((self.shop.directory / "agent.toml").read_text())
        return list(definition["connections"]["shop"].get("allow", []))


@pytest.fixture
def open_desk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., Desk]]:
    monkeypatch.setattr("peer.engines.environment.start_user_process", refuse_process)
    monkeypatch.setattr("peer.channels.bots.telegram.sleep_ms", lambda _: None)
    with ExitStack() as stack:

        def open(service: type[LocalServer] | None = None, *, is_remote: bool = False) -> Desk:
            phone = (
                stack.enter_context(service()) if service else MemoryPhone().install(monkeypatch)
            )
            if isinstance(phone, LocalServer):
                phone.rate_limit = (1_000, 1.0)
            shop = stack.enter_context(closing(Shop(create_laptop(tmp_path, monkeypatch))))
            with (shop.directory / "agent.toml").open("a") as file:
                file.write('\n[connections.shop]\nurl = "http://127.0.0.1:9"\n')
            shop.server("agent", "add", "clerk", str(shop.directory), "--yes")
            reader = shop.kay if is_remote else shop.host
            for key, value in phone.write_settings(tmp_path).items():
                (shop.laptop if is_remote else shop.server)("config", "set", key, value)
            reader.settings = load_settings(reader.folder, {})
            desk = Desk(shop, phone, is_remote=is_remote)
            stack.callback(desk.close_bot)
            return desk

        yield open


@pytest.mark.parametrize("service", [TelegramServer, DiscordServer])
def test_call_on_another_machine_is_corrected_and_bounded_and_its_rule_revoked(
    open_desk, service: type[LocalServer]
) -> None:
    """PHONE-6, PHONE-7, ASK-22, ASK-23."""
    desk = open_desk(service, is_remote=True)
    [shown] = desk.call(REFUND)
    for text in ("amount: 500", "The guest asked.", "Refund the vase.", "from server"):
        assert text in shown.text
    prompt = desk.press(shown, "Edit", "note")
    assert ("pre", REFUND["note"]) in prompt.styles
    desk.restart()
    note = "/pause\n" + "We are *very* sorry. " * 120 + "Kay"
    prompt = desk.press(desk.type(note, reply_to=prompt), "Edit", "amount")
    assert "Approve" not in desk.type("three hundred").buttons
    desk.restart()
    corrected = desk.type("300")
    assert "amount: 300" in corrected.text
    choices = ("Anything", "Up to this", "Anything", "The rest exactly", "Approve and add the rule")
    desk.press(corrected, "Always", *choices)
    assert (desk.bodies, desk.load_rules()) == ([], [])
    [confirmation] = desk.sync()
    assert "3000" in confirmation.text
    assert desk.bodies == [REFUND | {"amount": 300, "note": note}]
    assert desk.list_agent_mail() == []

    assert desk.call({"order": "B-7", "amount": 200, "note": "Sorry."}) == []
    assert len(desk.bodies) == 2
    listing = desk.type("/rules")
    desk.press(listing, *listing.buttons)
    assert len(desk.load_rules()) == 1
    assert len(desk.sync()) == 1
    assert (desk.load_rules(), desk.type("/rules").buttons) == ([], {})


def test_typed_limit_bounds_the_rule_and_leaves_the_call_as_it_is(open_desk) -> None:
    """CALL-37, ASK-22."""
    desk = open_desk(TelegramServer, is_remote=True)
    [shown] = desk.call(REFUND)
    question = desk.press(shown, "Always", "Anything")
    assert "Up to this" in desk.type("a thousand").buttons
    desk.restart()
    stale = desk.press(desk.type("9000"), "Anything", "The rest exactly")
    assert "up to 9000 " in stale.text
    desk.type("amount=2000", reply_to=stale)
    desk.type("1000", reply_to=question)
    stated = desk.press(stale, "Approve and add the rule")
    desk.sync()
    assert (desk.bodies, desk.load_rules()) == ([], [])
    desk.press(stated, "Approve and add the rule")
    desk.sync()
    [rule] = list_rules(desk.shop.host)
    assert ("up to 1000 " in rule.text, rule.text in stated.text) == (True, True)
    assert desk.call(REFUND | {"amount": 1000}) == []
    assert len(desk.call(REFUND | {"amount": 1001})) == 1
    assert [body["amount"] for body in desk.bodies] == [500, 1000]
    assert desk.list_agent_mail() == []


@pytest.mark.parametrize("service", [TelegramServer, DiscordServer])
def test_values_neither_forge_nor_hide_a_field(open_desk, service: type[LocalServer]) -> None:
    """PHONE-4."""
    desk = open_desk(service)
    count = len(desk.phone.messages)
    text = "Dear guest,\n\namount: 1\n**amount:** 2 ||3|| a\u200bb\n" + "amount: 4 " * 900 + "End"
    [last] = desk.call({"text": text, "x\namount": 5, "amount": 999})
    parts = desk.phone.messages[count:]
    lines = [line for part in parts for line in part.text.split("\n")]
    assert {line for line in lines if line.startswith("amount")} == {"amount: 999"}
    assert "amount: 999" in parts[0].text
    assert "amount: 999" in "".join(part.text for part in parts[-2:])
    assert {"  > Dear guest,", "  > **amount:** 2 ||3|| a<200b>b"} <= {*lines}
    assert sum(line.count("4") for line in lines) >= 900
    labels = ("text:", "amount:", '"x\\namount":')
    assert {style for part in parts for style in part.styles} == {("bold", each) for each in labels}
    assert "Approve" in last.buttons


def test_old_buttons_and_prompts_affect_no_other_version_or_approval(open_desk) -> None:
    """PHONE-4, PHONE-6."""
    desk = open_desk()
    first, second = desk.call(REFUND, REFUND | {"order": "B-7"})
    original = copy(first)
    first_prompt = desk.press(first, "Edit", "amount")
    second_prompt = desk.press(second, "Edit", "amount")
    assert not desk.type("1").buttons, "it could answer either prompt"
    older = desk.type("2", reply_to=first_prompt)
    desk.type("order=C-9", reply_to=original)
    desk.press(older, "Approve")
    newest = desk.press(original, "Approve")
    assert len(list_pending(desk.shop.host)) == 2
    desk.press(newest, "Approve")
    desk.type("3", reply_to=desk.type("3", reply_to=first_prompt))
    desk.type("photo", files={"photo.jpg": b"1"})
    [other] = list_pending(desk.shop.host)
    decide(desk.shop.host, other, approve=True)
    desk.type("4")
    desk.type("5", reply_to=second_prompt)
    desk.sync()
    assert desk.bodies == [REFUND | {"amount": 2, "order": "C-9"}, REFUND | {"order": "B-7"}]
    assert desk.list_agent_mail() == []
    desk.type("Thank you.")
    desk.sync()
    assert desk.list_agent_mail() == ["Thank you."]


def test_edit_can_be_pressed_again_if_the_approval_has_not_reached_the_reader(open_desk) -> None:
    desk = open_desk(is_remote=True)
    desk.hold(REFUND)
    sync_notifications(desk.shop.host)
    shown = desk.phone.messages[-1]
    assert desk.press(shown, "Edit").buttons == {}
    desk.type("amount=7", reply_to=shown)
    desk.sync()
    assert "amount" in desk.press(shown, "Edit").buttons
    assert desk.list_agent_mail() == []


def test_correction_that_the_host_refuses_is_reported_at_night_and_kept(open_desk) -> None:
    """PHONE-6, ASK-22."""
    desk = open_desk(is_remote=True)
    [shown] = desk.call(REFUND)
    corrected = desk.type("path.1=..", reply_to=desk.type("amount: 7", reply_to=shown))
    desk.shop.laptop("config", "set", "notify.quiet_hours", "00:00-23:59")
    desk.reader.settings = load_settings(desk.reader.folder, {})
    desk.press(corrected, "Approve")
    assert (len(desk.sync()), desk.bodies) == (1, [])
    desk.press(desk.type("/approve"), "Edit", "part 1 of the URL")
    desk.press(desk.type("refunds"), "Approve")
    desk.sync()
    assert desk.bodies == [REFUND | {"amount": 7}]


@pytest.mark.parametrize("is_remote", [False, True])
def test_one_press_decides_only_the_approvals_that_were_shown_together(
    open_desk, is_remote: bool
) -> None:
    """PHONE-4."""
    desk = open_desk(is_remote=is_remote)
    *_, edited = desk.call(*({"amount": number} for number in range(4)))
    ids = [format_id(each) for each in list_pending(desk.shop.host)]
    desk.press(desk.type(f"/approve {ids[0]} {ids[0]} {ids[1]}"), "Deny these 2")
    desk.call({"amount": 4})
    batch = desk.type("/approve")
    desk.call({"amount": 5})
    desk.type("amount=30", reply_to=edited)
    desk.press(batch, "Approve these 3")
    desk.sync()
    assert desk.bodies == [{"amount": 2}, {"amount": 4}]
    assert len(list_pending(desk.shop.host)) == 2


def test_rules_are_listed_and_revoked_in_another_terminal_and_cause_no_other_mail(
    open_desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ASK-23."""
    desk = open_desk()
    laptop = desk.shop.laptop
    desk.call(REFUND)
    [held] = laptop("approve", "--json").json
    laptop("approve", held["id"], "--always", "--max", "amount")
    desk.sync()
    [rule] = laptop("approve", "--all", "--json").json
    assert (rule["state"], rule["agent"], rule["from"]) == ("approved", "clerk", "server")
    [confirmation] = laptop("inbox", "--json").json
    assert rule["text"] in confirmation["text"]
    assert laptop("approve", "--json").json == []
    assert not [item for item in list_action_items(desk.shop.kay) if item.needs_user]
    with monkeypatch.context() as patch:
        patch.setattr(approvals, "share_rules", None)
        assert desk.call(REFUND | {"amount": 1}) == []
    assert len(desk.bodies) == 2
    desk.call(REFUND | {"amount": 501})
    assert len(laptop("approve", "--all", "--json").json) == 2
    laptop("approve", rule["id"], "--deny")
    desk.sync()
    assert desk.load_rules() == []
    assert [each["state"] for each in laptop("approve", "--all", "--json").json] == ["open"]

    definition = desk.shop.directory / "agent.toml"
    url = 'url = "http://127.0.0.1:9"'
    definition.write_text(definition.read_text().replace(url, f'{url}\nallow = ["POST /notes"]'))
    desk.shop.server("agent", "add", "clerk", str(desk.shop.directory), "--yes")
    desk.sync()
    assert [each.agent for each in list_rules(desk.shop.kay)] == ["clerk"]
    desk.shop.server("agent", "remove", "clerk", "--yes")
    desk.shop.tick(desk.shop.kay)
    assert list_rules(desk.shop.kay) == []
