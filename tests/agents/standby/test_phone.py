"""The owner's phone works through a takeover, although the lost host read the bot (STANDBY-9)."""

from __future__ import annotations

import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from peer.channels.bots.base import SendError
from peer.channels.bots.discord import DiscordBot
from peer.channels.bots.telegram import TelegramBot
from peer.home.clock import SystemClock
from peer.interfaces.chat.reading import keep_reading
from peer.interfaces.chat.sync import sync_notifications
from peer.service.tick.channels import CHAT_MODULE
from tests.support.agent_machines import Machine
from tests.support.bots.discord import DiscordServer
from tests.support.bots.phone import ShownMessage
from tests.support.bots.server import LocalServer
from tests.support.bots.telegram import TelegramServer
from tests.support.moves import list_served, take_turns
from tests.support.polling import wait_until
from tests.support.processes import end_processes, find_processes
from tests.support.standbys import Office, open_office
from tests.support.web_client import WebClient

pytestmark = pytest.mark.integration

each_service = pytest.mark.parametrize("chat", [TelegramServer, DiscordServer], indirect=True)
DEATH_TICKS = 10


class OfficeChat:
    """An office in which each tick that starts the chat's process is followed by its scan."""

    def __init__(self, office: Office, phone: LocalServer, monkeypatch: pytest.MonkeyPatch) -> None:
        self.office, self.phone = office, phone
        self._started: list[str] = []
        monkeypatch.setattr(
            "peer.service.tick.channels._start_module",
            lambda peer, module, *_: self._started.append(module),
        )

    def connect(self, machine: Machine) -> None:
        for key, value in self.phone.write_settings(machine.base).items():
            machine("config", "set", key, value)
        self.run(2, *self.office.machines)

    def name(self, machine: Machine) -> str:
        return "kay" if machine is self.office.laptop else machine.base.name

    def scan(self, machine: Machine) -> None:
        with machine.open(self.name(machine)) as peer:
            sync_notifications(peer)

    def run(self, count: int, *machines: Machine) -> None:
        for _ in range(count):
            self.office.offset_ms += 60_000
            if isinstance(self.phone, DiscordServer):
                self.phone.age_s = -self.office.offset_ms // 1000
            for machine in machines:
                self._started.clear()
                machine("tick")
                if CHAT_MODULE in self._started:
                    self.scan(machine)

    def list_approvals(self, text: str = "can take over") -> list[ShownMessage]:
        return [each for each in self.phone.messages if re.match(rf"(?s)\[appr.*{text}", each.text)]

    def press(self, message: ShownMessage, label: str, reader: Machine) -> None:
        """Press a button while a machine's service reads, since Discord keeps no press."""
        service = self.phone.account.service
        with reader.open(self.name(reader)) as peer, closing(keep_reading(peer, service)) as rounds:
            wait = next(rounds)
            if isinstance(self.phone, DiscordServer):
                wait()
                wait_until(lambda: self.phone.has_listener)
            count = self.phone.acknowledged_count
            self.phone.press(message, label)
            if isinstance(self.phone, DiscordServer):
                wait_until(lambda: self.phone.acknowledged_count > count)
            next(rounds)


@pytest.fixture
def chat(
    request: pytest.FixtureRequest, office: Office, monkeypatch: pytest.MonkeyPatch
) -> Iterator[OfficeChat]:
    """Yield an office whose server is the host and reads the bot, with mini as the standby."""
    with getattr(request, "param", TelegramServer)() as phone:
        opened = OfficeChat(office, phone, monkeypatch)
        office.prepare()
        opened.connect(office.server)
        yield opened


@each_service
def test_phone_approves_the_takeover_from_its_reader_and_loses_no_message(chat: OfficeChat) -> None:
    office, phone = chat.office, chat.phone
    phone.type("First")
    chat.run(1, office.server)
    assert list_served(office.server) == ["First"]
    chat.run(1, *office.machines)
    phone.messages.clear()
    phone.type("Second")  # The standby must read it to learn that work is due.
    chat.run(DEATH_TICKS, office.mini, office.laptop)
    [question] = chat.list_approvals()
    assert not any("stopped responding" in text for text in phone.texts)
    for machine in (office.mini, office.laptop):
        assert "can take over books" in machine("approve").stdout
        assert "can take over books" in WebClient(machine, chat.name(machine)).log_in().get("/")
    assert office.mini("channel", "list", "--json").json["bots"][0]["reader"] == "mini"

    chat.press(question, "Approve", office.mini)
    chat.run(3, office.mini, office.laptop)
    assert (office.find_host(), phone.texts.count("books works again.")) == ("mini", 1)
    assert list_served(office.mini) == ["Second"]
    phone.type("Third")
    chat.run(20, office.mini, office.laptop)
    assert list_served(office.mini) == ["Third"]

    chat.run(2, *office.machines)
    phone.type("Fourth")
    chat.run(1, office.mini, office.laptop)
    assert list_served(office.mini) == []
    chat.run(1, *office.machines)
    assert list_served(office.mini) == ["Fourth"]
    chat.run(1, *office.machines)
    answers = [text.splitlines()[-1] for text in phone.texts if "Answer from books" in text]
    assert (answers, len(chat.list_approvals())) == (["Second", "Third", "Fourth"], 1)


@pytest.mark.posix
def test_service_of_the_standby_reads_the_bot_and_hands_it_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for method in ("wall_ms", "monotonic_ms"):  # The office then ends at the service's real time.
        read = getattr(SystemClock, method)
        monkeypatch.setattr(SystemClock, method, lambda clock, read=read: read(clock) - 14 * 60_000)
    with open_office(tmp_path, monkeypatch) as office, TelegramServer() as phone:
        chat = OfficeChat(office, phone, monkeypatch)
        office.prepare()
        chat.connect(office.server)
        office.pass_ticks(14 - office.offset_ms // 60_000, office.mini, office.laptop)
        service = office.mini.start("run", stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            wait_until(lambda: phone.has_listener)
            phone.type("Hello")
            phone.wait_for("[to books]")
            wait_until(lambda: "busy" not in office.mini("tick").stdout)
            phone.press(phone.wait_for("mini can take over books"), "Approve")
            phone.wait_for("Answer from books")
            lease = phone.commands["help"]
            office.server("tick")
            wait_until(lambda: "busy" not in office.mini("tick").stdout)
            phone.type("Hello", origin="stranger")  # This ends the long poll.
            wait_until(lambda: phone.commands["help"] != lease)
            assert not phone.has_listener
        finally:
            service.send_signal(signal.SIGINT)
            service.wait(60)
            end_processes(lambda: find_processes(PEER_HOME=office.mini.home))
        phone.type("/help")
        chat.scan(office.server)
        assert any("/reply ID TEXT" in text for text in phone.texts)


def test_phone_replaces_the_stewards_machine_as_host_and_reader(
    office: Office, monkeypatch: pytest.MonkeyPatch
) -> None:
    office.move(living=office.server)
    office.pass_ticks(2)
    office.prepare()
    with TelegramServer() as phone:
        chat = OfficeChat(office, phone, monkeypatch)
        chat.connect(office.laptop)
        phone.type("Hello")
        chat.run(DEATH_TICKS, office.server, office.mini)
        [question] = chat.list_approvals()
        chat.press(question, "Approve", office.mini)
        chat.run(2, office.mini, office.server)
        assert (office.find_host(office.server), list_served(office.mini)) == ("mini", ["Hello"])
        chat.run(1, office.mini)
        assert phone.texts[-1].endswith("Hello")


@each_service
def test_reader_that_is_only_cut_off_leaves_the_bot_until_the_lease_ends(chat: OfficeChat) -> None:
    office, phone = chat.office, chat.phone
    chat.run(2, office.mini, office.laptop)
    phone.type("/status")
    chat.scan(office.server)  # It writes no heartbeat.
    reply_count = len(phone.messages)
    chat.run(DEATH_TICKS, office.mini, office.laptop)
    assert len(phone.messages) == reply_count == 1
    for _ in range(2):  # The lease is renewed.
        phone.type("/status")
        chat.scan(office.server)
        assert len(phone.messages) == reply_count
        chat.run(10, office.mini, office.laptop)
        reply_count += 1
        assert len(phone.messages) == reply_count
    phone.type("/status")
    office.offset_ms += 16 * 60_000  # The standby has died.
    chat.scan(office.server)
    assert len(phone.messages) == reply_count + 1


@each_service
def test_message_that_both_machines_have_read_is_one_request(
    chat: OfficeChat, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise SendError("the connection is lost")

    office, phone = chat.office, chat.phone
    phone.type("Refund 12")
    with monkeypatch.context() as patch:
        patch.setattr(TelegramBot, "confirm", fail)
        patch.setattr(DiscordBot, "confirm", fail)
        chat.scan(office.server)
    chat.run(DEATH_TICKS, office.mini, office.laptop)
    chat.run(3, office.mini, office.server, office.laptop)
    assert list_served(office.server) == ["Refund 12"]
    assert sum("server has not passed on “Refund 12”" in text for text in phone.texts) == 1


def test_standby_that_wakes_leaves_the_bot_alone_at_first(chat: OfficeChat) -> None:
    office = chat.office
    office.offset_ms += 8 * 3_600_000
    chat.phone.type("/help")
    chat.run(4, office.mini)
    assert chat.phone.texts == []
    chat.run(DEATH_TICKS, office.mini)
    assert sum("/reply ID TEXT" in text for text in chat.phone.texts) == 1


def test_denial_holds_for_one_silence_and_a_return_withdraws_the_approval(chat: OfficeChat) -> None:
    office, phone = chat.office, chat.phone
    office.ask("Hello")
    chat.run(DEATH_TICKS, office.mini, office.laptop)
    chat.press(chat.list_approvals()[0], "Deny", office.mini)
    chat.run(DEATH_TICKS, office.mini, office.laptop)
    assert (len(chat.list_approvals()), office.find_host()) == (1, "server")
    [report] = [text for text in phone.texts if "stopped responding" in text]
    assert "peer channel add" not in report

    chat.run(2, *office.machines)
    take_turns(office.server)
    chat.run(2, *office.machines)
    office.ask("Again")
    chat.run(DEATH_TICKS, office.mini, office.laptop)
    _, question = chat.list_approvals()
    chat.run(2, *office.machines)
    assert [office.list_approvals(each, "takeover") for each in office.machines] == [[], [], []]
    assert office.laptop("approve", "--json").json == []
    assert phone.texts.count("books works again.") == 2
    chat.press(question, "Approve", office.server)
    chat.run(2, office.mini, office.server, office.laptop)
    assert (office.find_host(), "had no effect" in phone.texts[-1]) == ("server", True)


def test_denial_returns_the_bot_from_a_standby_that_may_be_cut_off(chat: OfficeChat) -> None:
    office, phone = chat.office, chat.phone
    phone.type("Hello")
    chat.run(2 * DEATH_TICKS, office.mini)
    chat.press(chat.list_approvals()[0], "Deny", office.mini)
    chat.run(2, office.mini)
    phone.type("/help")
    chat.scan(office.server)
    assert "/reply ID TEXT" in phone.texts[-1]


def test_wider_grants_need_a_terminal(chat: OfficeChat) -> None:
    office = chat.office
    definition = office.directory / "agent.toml"
    definition.write_text(definition.read_text().replace('/refunds"', '/refunds", "POST /pay"'))
    office.server.add_agent("books")
    chat.run(2, *office.machines)
    office.ask("Hello")
    chat.run(DEATH_TICKS, office.mini, office.laptop)
    [question] = chat.list_approvals()
    assert ([*question.buttons], "at a terminal" in question.text) == (["Deny"], True)
    question.buttons["Approve"] = "y" + question.buttons["Deny"][1:]
    chat.press(question, "Approve", office.mini)
    chat.run(2, office.mini, office.laptop)
    assert office.find_host() == "server"
    assert "a chat cannot approve this" in chat.phone.texts[-1]


def test_unasked_takeover_is_one_message_and_reaches_the_inbox(chat: OfficeChat) -> None:
    office = chat.office
    office.pretend_sandbox()
    office.ask("Hello")
    chat.run(2 * DEATH_TICKS, office.laptop, office.mini)
    [text] = chat.phone.texts
    assert "server seems dead, so books continues on mini. Its changing calls need" in text
    for machine in (office.laptop, office.mini):
        [note] = machine("inbox", "--json").json
        assert note["text"] in text


def test_old_button_of_a_held_call_decides_nothing_after_the_takeover(chat: OfficeChat) -> None:
    def pay(turn) -> None:
        turn.call("shop", "POST", "/payments", data="12")

    office, phone = chat.office, chat.phone
    office.pretend_sandbox()
    office.ask("Pay")
    take_turns(office.server, pay)
    chat.run(2, *office.machines)
    [old] = chat.list_approvals("/payments")
    chat.run(2 * DEATH_TICKS, office.mini, office.laptop)
    _, new = chat.list_approvals("/payments")
    chat.press(old, "Approve", office.mini)
    assert phone.texts[-1].startswith("Not done: this approval")
    chat.press(new, "Approve", office.mini)
    assert phone.texts[-1].startswith("Approved")
    chat.press(old, "Approve", office.mini)
    assert phone.texts[-1].startswith("Not done: this approval")


def test_invited_person_reaches_the_agent_on_its_standby(chat: OfficeChat) -> None:
    office = chat.office
    definition = office.directory / "agent.toml"
    definition.write_text('people = ["manager"]\n' + definition.read_text())
    office.server.add_agent("books")
    manager = chat.phone.add_user()
    manager.type(office.server("channel", "invite", "manager", "--json").json["code"])
    chat.run(3, *office.machines)
    office.prepare()
    office.pretend_sandbox()
    manager.type("Any news?")
    chat.run(2 * DEATH_TICKS, office.mini, office.laptop)
    assert list_served(office.mini) == ["Any news?"]
    chat.run(1, office.mini)
    assert manager.texts[-1].endswith("Any news?")
    assert not any("seems dead" in text for text in manager.texts)
