"""The contract of every bot with invited people, and the parts that are specific to a service."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from peer.channels.bots import telegram
from peer.channels.bots.accounts import open_bot
from peer.channels.bots.base import WAIT_S, Bot, Button, Event, OutgoingMessage, SendError
from peer.home.clock import SystemClock
from soma_protocol import DAY_MS
from soma_protocol.records import replace
from tests.support.bots.discord import DiscordServer
from tests.support.bots.memory import MemoryPhone
from tests.support.bots.phone import Phone
from tests.support.bots.server import LocalServer
from tests.support.bots.telegram import TelegramServer
from tests.support.polling import wait_until

pytestmark = pytest.mark.integration

CODE = "join-0123456789abcdef0123"
QUESTION = OutgoingMessage("Refund?", buttons=[Button("Approve", "y"), Button("Deny", "n")])
on_servers = pytest.mark.parametrize("phone", [TelegramServer, DiscordServer], indirect=True)
on_telegram = pytest.mark.parametrize("phone", [TelegramServer], indirect=True)
on_discord = pytest.mark.parametrize("phone", [DiscordServer], indirect=True)


@pytest.fixture(params=[MemoryPhone, TelegramServer, DiscordServer])
def phone(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Phone]:
    monkeypatch.setattr(telegram, "sleep_ms", lambda _: None)
    if request.param is MemoryPhone:
        yield MemoryPhone().install(monkeypatch)
        return
    with request.param() as server:
        yield server


class Reader:
    """A reader that has handled a first message, and so is connected to a gateway."""

    def __init__(self, phone: Phone, bot: Bot) -> None:
        self.phone, self.bot, self.cursor = phone, bot, ""
        phone.type("Hello")
        bot.wait("")
        self.read()

    def peek(self) -> list[Event]:
        return [event for event in self.bot.receive(self.cursor) if event.has_content]

    def read(self) -> list[Event]:
        events = self.bot.receive(self.cursor)
        self.cursor = events[-1].cursor if events else self.cursor
        return [event for event in events if event.has_content]

    def read_singly(self) -> list[tuple[str, str]]:
        """Return each user and text, as if the reader were killed after every event."""
        texts = []
        while events := self.peek():
            self.cursor = events[0].cursor
            texts.append((events[0].user, events[0].text))
        return texts

    def accept(self) -> None:
        event = wait_until(self.peek)[0]
        assert event.invitation
        self.bot.people = {**self.bot.people, event.invitation.user: event.invitation.id}
        self.cursor = event.cursor

    def invite(self, name: str = "manager") -> Phone:
        person = self.phone.add_user(name)
        person.type(CODE)
        self.accept()
        return person


@pytest.fixture
def reader(phone: Phone) -> Iterator[Reader]:
    with open_bot(phone.account) as bot:
        yield Reader(phone, bot)


def test_a_stranger_has_content_only_with_a_typed_private_code(
    phone: Phone, reader: Reader
) -> None:
    """NOTIFY-30."""
    person = phone.add_user()
    person.type("Hello")
    person.type(f"{CODE} please")
    person.forward(CODE)
    person.type(CODE, files={"a.txt": b"a"})
    person.type(CODE, origin="group")
    person.type(f" /start {CODE.upper()}\n")
    (event,) = wait_until(reader.read)
    assert event.invitation
    assert event == Event(event.id, event.cursor, invitation=event.invitation)
    assert event.invitation[1:] == (person.account.user, "manager", f"/start {CODE.upper()}")
    assert reader.read() == []


def test_a_newcomer_loses_no_message_after_the_code_and_has_none_before_it(
    phone: Phone, reader: Reader
) -> None:
    """NOTIFY-30."""
    person, before = phone.add_user(), reader.cursor
    for text in ("Before", CODE, "After"):
        person.type(text)
    reader.bot.wait(before)
    reader.accept()
    # A kill may have kept the cursor of the invitation from being stored.
    for cursor in (before, reader.cursor):
        reader.cursor = cursor
        assert [(each.user, each.text) for each in reader.peek()] == [
            (person.account.user, "After")
        ]


def test_codes_of_known_users_arrive_as_text(phone: Phone, reader: Reader) -> None:
    person = reader.invite()
    phone.type(CODE)
    person.type(CODE)
    person.type("Now", origin="group")
    assert [(each.user, each.text, each.invitation) for each in reader.peek()] == [
        ("", CODE, None),
        (person.account.user, CODE, None),
    ]


def test_interleaved_users_are_each_read_once_and_in_order(phone: Phone, reader: Reader) -> None:
    users = [phone, reader.invite(), reader.invite("cleaner")]
    expected = []
    for number in range(7):
        user = users[number * 2 % 3]
        user.type(str(number))
        expected.append(("" if user is phone else user.account.user, str(number)))
    assert reader.read_singly() == expected


@on_servers
def test_a_person_with_several_pages_hides_no_message(phone: Phone, reader: Reader) -> None:
    person = reader.invite()
    for number in range(120):
        person.type(str(number))
    phone.type("Last")
    texts = [event.text for event in reader.read() + reader.read()]
    texts.remove("Last")
    assert texts == list(map(str, range(120)))


def test_a_removed_person_is_ignored_until_the_next_invitation(
    phone: Phone, reader: Reader
) -> None:
    """NOTIFY-30."""
    person = reader.invite()
    person.type("First")
    assert len(reader.read()) == 1
    people, reader.bot.people = reader.bot.people, {}
    phone.type("Mine")
    assert reader.read_singly() == [("", "Mine")]
    reader.bot.people = people
    assert reader.peek() == []
    reader.bot.people = {}
    for text in ("Removed", CODE, "Back"):
        person.type(text)
    reader.accept()
    assert reader.read_singly() == [(person.account.user, "Back")]


def test_a_view_acts_on_the_chat_of_its_user(phone: Phone, reader: Reader) -> None:
    person = reader.invite()
    with reader.bot.open_chat(person.account.user) as view:
        view.send(QUESTION)
        view.show_typing()
    (shown,) = person.messages
    person.type("Look", files={"a.txt": b"a"}, reply_to=shown)
    (reply,) = reader.read()
    assert (reply.replied_text, view.download(reply.files[0], 1)) == ("Refund?", b"a")
    person.press(shown, "Deny", origin="group")
    person.press(shown, "Approve")
    (press,) = wait_until(reader.read)
    assert (press.user, press.button_data) == (person.account.user, "y")
    view.acknowledge(press)
    wait_until(lambda: person.acknowledged_count == 1)
    assert (shown.buttons, person.typing_count, reader.read()) == ({}, 1, [])
    assert (phone.messages, phone.typing_count, reader.bot.account) == ([], 0, phone.account)


def test_a_bot_that_is_opened_for_a_person_sends_to_them(phone: Phone) -> None:
    person = phone.add_user()
    with open_bot(replace(phone.account, user=person.account.user)) as bot:
        bot.send(OutgoingMessage("Hello"))
    assert (person.texts, phone.texts) == (["Hello"], [])


def test_a_blocked_chat_fails_alone_and_loses_nothing(phone: Phone, reader: Reader) -> None:
    person = reader.invite()
    person.type("Bye")
    person.is_blocked = True
    reader.bot.people = {**reader.bot.people, "404": "1"}
    with pytest.raises(SendError, match="403"):
        reader.bot.open_chat(person.account.user).send(QUESTION)
    phone.type("Mine")
    texts = [event.text for event in reader.read()]
    assert "Mine" in texts
    person.is_blocked = False
    assert sorted(texts + [event.text for event in reader.read()]) == ["Bye", "Mine"]


@on_servers
@pytest.mark.parametrize("is_invited", [False, True])
def test_a_code_or_a_persons_message_ends_the_wait(
    phone: LocalServer, reader: Reader, *, is_invited: bool
) -> None:
    person = reader.invite() if is_invited else phone.add_user()
    reader.read()
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(reader.bot.wait, reader.cursor)
        wait_until(lambda: phone.has_listener)
        person.type("Now" if is_invited else CODE)
        waiting.result(WAIT_S - 5)
    assert len(reader.read()) == 1


@on_servers
def test_a_later_pairing_repeats_no_message_of_a_person(phone: Phone, reader: Reader) -> None:
    """NOTIFY-31."""
    person = reader.invite()
    person.type("Handled")
    reader.read()
    with type(reader.bot)(replace(phone.account, user="")) as other:
        other.start_pairing("code")
        phone.type("pair-0123456789ab")
        start = wait_until(other.list_private_messages)[-1].id
    person.type("New")
    with open_bot(replace(phone.account, start=start, paired_at=SystemClock().wall_ms())) as later:
        later.people, reader.bot = reader.bot.people, later
        assert reader.read_singly() == [(person.account.user, "New")]


@on_servers
def test_describing_an_invitation_does_not_disturb_the_reader(phone: LocalServer) -> None:
    with open_bot(phone.account) as bot:
        text = bot.describe_invitation(CODE)
    assert CODE in text
    assert "shop_bot" in text
    logins = {"getMe", "GET /users/@me", "GET /oauth2/applications/@me"}
    assert {operation for operation, _ in phone.requests} <= logins


def test_a_persons_pairing_code_and_a_strangers_text_cause_no_wait(
    phone: Phone, reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    person, waits = reader.invite(), list[int]()
    monkeypatch.setattr(telegram, "sleep_ms", waits.append)
    person.type("pair-0123456789ab")
    phone.type("a" * 3000, origin="stranger")
    phone.type("Mine")
    assert (reader.read_singly(), waits) == ([("", "Mine")], [])


@on_telegram
def test_telegram_joins_each_users_parts_across_other_updates(phone: Phone, reader: Reader) -> None:
    person, newcomer = reader.invite(), phone.add_user("cleaner")
    phone.type("a" * 3000)
    newcomer.type(CODE)
    person.type("b" * 3000)
    newcomer.type("Hello")
    phone.type("mine")
    person.type("theirs")
    phone.type("Next")
    first = reader.peek()[0]
    assert (first.user, first.text) == ("", "a" * 3000 + "\nmine")
    reader.cursor = first.cursor
    reader.accept()
    assert reader.read_singly() == [
        (person.account.user, "b" * 3000 + "\ntheirs"),
        (newcomer.account.user, "Hello"),
        ("", "Next"),
    ]


@on_telegram
def test_telegram_person_with_endless_parts_delays_the_owner_once(
    phone: Phone, reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    person = reader.invite()
    person.type("b" * 4096)
    phone.type("stop")
    monkeypatch.setattr(telegram, "sleep_ms", lambda _: person.type("b" * 4096))
    assert [len(event.text) for event in reader.read()] == [2 * 4096, 4]


@on_telegram
def test_telegram_person_is_heard_after_the_numbers_start_anew(
    phone: TelegramServer, reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    person = reader.invite()
    reader.read()
    later_ms = SystemClock().wall_ms() + 7 * DAY_MS
    monkeypatch.setattr(SystemClock, "wall_ms", lambda _: later_ms)
    phone.next_update_id = 5
    person.type("After")
    assert reader.read_singly() == [(person.account.user, "After")]


@on_telegram
def test_telegram_refuses_a_persons_edit(reader: Reader) -> None:
    person = reader.invite()
    assert isinstance(person, TelegramServer)
    person.add_update(edited_message=person.build_message() | {"text": "Changed"})
    (edit,) = reader.read()
    assert (edit.user, edit.text, bool(edit.refusal)) == (person.account.user, "", True)


@on_discord
def test_discord_command_from_the_menu_belongs_to_its_person(reader: Reader) -> None:
    person = reader.invite()
    assert isinstance(person, DiscordServer)
    person.choose_command("ask", "books")
    person.wait_for("/ask")
    assert reader.read_singly() == [(person.account.user, "/ask books")]


@on_discord
def test_discord_flood_of_codes_pushes_out_no_press_or_other_code(
    phone: Phone, reader: Reader
) -> None:
    reader.bot.send(QUESTION)
    phone.press(phone.messages[0], "Approve")
    phone.add_user().type(CODE)
    for _ in range(120):
        phone.type(CODE, origin="stranger")
    phone.press(phone.messages[0], "Deny")
    wait_until(lambda: phone.acknowledged_count == 2)
    press, code, *rest = reader.read()
    assert (press.button_data, code.invitation and code.invitation.user_name) == ("y", "manager")
    assert len(rest) < 20
