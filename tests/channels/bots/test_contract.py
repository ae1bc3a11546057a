"""The contract of every bot, with the real clients against local servers."""

from __future__ import annotations

import logging
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from peer.channels.bots import telegram
from peer.channels.bots.accounts import open_bot
from peer.channels.bots.base import (
    WAIT_S,
    Bot,
    Button,
    Event,
    MessagePart,
    OutgoingFile,
    OutgoingMessage,
    SendError,
)
from peer.channels.bots.markup import StyledText
from soma_protocol.records import replace
from tests.support.bots.discord import DiscordServer
from tests.support.bots.server import LocalServer
from tests.support.bots.telegram import TelegramServer
from tests.support.polling import wait_until

pytestmark = pytest.mark.integration

BUTTONS = [Button("Approve", "y" * 64), Button("Deny", "n")]
HEADER = "[my_books #abcd1234]"


@pytest.fixture(params=[TelegramServer, DiscordServer])
def phone(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalServer]:
    monkeypatch.setattr(telegram, "_PART_WAIT_MS", 0)
    monkeypatch.setattr(telegram, "_PAIRING_WAIT_MS", 0)
    with request.param() as server:
        yield server


@pytest.fixture
def bot(phone: LocalServer) -> Iterator[Bot]:
    with open_bot(phone.account) as opened:
        yield opened


def read(bot: Bot, cursor: str = "") -> list[Event]:
    return [event for event in bot.receive(cursor) if event.has_content]


def start_reading(phone: LocalServer, bot: Bot) -> str:
    phone.type("Hello")
    bot.wait("")
    return read(bot)[-1].cursor


def test_a_literal_text_hides_nothing_and_has_no_mention_or_preview(
    phone: LocalServer, bot: Bot
) -> None:
    """NOTIFY-32."""
    text = (
        "Pay ||9||5 to [shop](https://evil.example) @everyone <@7> <t:1> <b>x</b> **a** _b_ `c`\n"
        "-# small\n> quote\n7. item\n\\*d\\* https://a.example/a_b_c https://a.example/||x||"
    )
    bot.send(OutgoingMessage(text))
    assert [(each.text, each.styles) for each in phone.messages] == [(text, [])]
    assert not phone.has_listener


@pytest.mark.parametrize("unit", ["word\n", "🎉*"])
def test_a_long_message_arrives_whole_with_its_buttons_last(
    phone: LocalServer, bot: Bot, unit: str
) -> None:
    file = OutgoingFile('../März "1".csv', b"\0\r\n--\xff")
    bot.send(OutgoingMessage(unit * 2000, [file], BUTTONS, HEADER))
    assert "".join("".join(phone.texts).replace(HEADER, "").split()) == unit.strip() * 2000
    *earlier, last = phone.messages
    assert (last.files, last.buttons) == ({"März _1_.csv": file.content}, dict(BUTTONS))
    assert not any(each.buttons for each in earlier)
    for shown in phone.messages:
        phone.type("Thanks", reply_to=shown)
    assert [event.replied_text for event in read(bot)] == phone.texts
    assert all(text.startswith(HEADER) for text in phone.texts)


def test_a_file_that_the_service_would_refuse_is_named_instead(
    phone: LocalServer, bot: Bot
) -> None:
    files = [OutgoingFile("big.zip", bytes(bot.max_upload_bytes + 1)), OutgoingFile("nil.txt", b"")]
    bot.send(OutgoingMessage("", files))
    (shown,) = phone.messages
    assert all(file.name in shown.text for file in files)


def test_events_are_repeated_after_a_restart_until_their_cursor_is_passed(
    phone: LocalServer, bot: Bot
) -> None:
    for number in range(120):
        phone.type(str(number))
    first = read(bot)
    with open_bot(phone.account) as restarted:
        assert [event.id for event in read(restarted)] == [event.id for event in first]
        rest = read(restarted, first[49].cursor)
        assert [int(event.text) for event in rest] == list(range(50, 120))
        assert read(restarted, rest[-1].cursor) == []
    assert len({event.id for event in first + rest}) == 120


def test_the_cursor_of_another_bot_skips_nothing(phone: LocalServer, bot: Bot) -> None:
    phone.type("Hello")
    (event,) = read(bot)
    phone.account = replace(phone.account, token=f"1{phone.account.token}")
    with open_bot(phone.account) as other:
        (again,) = read(other, event.cursor)
    assert again.id != event.id


def test_only_the_owner_in_the_private_chat_counts(phone: LocalServer, bot: Bot) -> None:
    """NOTIFY-30."""
    cursor = start_reading(phone, bot)
    bot.send(OutgoingMessage("Refund?", buttons=BUTTONS))
    (shown,) = phone.messages
    for origin in ("stranger", "group"):
        phone.type("Pay me", files={"a.txt": b"a"}, origin=origin)
        phone.press(shown, "Approve", origin=origin)
    phone.press(shown, "Deny")
    (press,) = wait_until(lambda: read(bot, cursor))
    assert press.button_data == "n"
    bot.acknowledge(press)
    wait_until(lambda: phone.acknowledged_count == 1)
    assert (shown.buttons, read(bot, press.cursor)) == ({}, [])


def test_forwarded_and_unusable_messages_are_marked_and_codes_dropped(
    phone: LocalServer, bot: Bot
) -> None:
    phone.forward("/pause")
    phone.type("pair-0123456789ab")
    phone.type("")
    forwarded, unusable = read(bot)
    assert (forwarded.text, forwarded.is_forwarded) == ("/pause", True)
    assert unusable.refusal


def test_files_arrive_as_one_event_with_safe_names(phone: LocalServer, bot: Bot) -> None:
    phone.type("Look", files={"photo.jpg": b"1", "..\\../.bashrc": b"2", "NUL.txt": b"3"})
    (event,) = read(bot)
    assert (event.text, event.files[0].name[-4:]) == ("Look", ".jpg")
    assert [file.name for file in event.files[1:]] == ["bashrc", "_NUL.txt"]
    assert [bot.download(file, 1) for file in event.files] == [b"1", b"2", b"3"]


def test_a_long_text_of_the_owner_arrives_as_one_event(phone: LocalServer, bot: Bot) -> None:
    phone.type("abc" * 3000)
    (event,) = read(bot)
    assert (event.text or bot.download(event.files[0], 9000).decode()) == "abc" * 3000


@pytest.mark.parametrize("announced_bytes", [0, 100])
def test_a_download_is_bounded_whatever_its_announced_size(
    phone: LocalServer, bot: Bot, announced_bytes: int
) -> None:
    phone.send_photo(bytes(100))
    with pytest.raises(SendError) as caught:
        bot.download(read(bot)[0].files[0]._replace(size_bytes=announced_bytes), 99)
    assert caught.value.is_permanent


def test_a_message_ends_the_wait(phone: LocalServer, bot: Bot) -> None:
    cursor = start_reading(phone, bot)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(bot.wait, cursor)
        wait_until(lambda: phone.has_listener)
        assert not waiting.done()
        phone.type("Now")
        waiting.result(WAIT_S - 5)
    assert [event.text for event in read(bot, cursor)] == ["Now"]


def test_a_short_rate_limit_is_waited_out_and_a_long_one_reported(
    phone: LocalServer, bot: Bot
) -> None:
    phone.rate_limit = (2, 0.5)
    for text in "abc":
        bot.send(OutgoingMessage(text))
    assert phone.limited_count <= 1
    phone.retry_after_s = 90
    with pytest.raises(SendError) as caught:
        bot.send(OutgoingMessage("d"))
    assert (caught.value.retry_after_ms, caught.value.is_permanent) == (90_000, False)
    assert phone.texts == ["a", "b", "c"]


def test_a_refused_message_is_a_permanent_error(bot: Bot) -> None:
    with pytest.raises(SendError) as caught:
        bot.send_part(MessagePart(StyledText("x" * 5000)))
    assert caught.value.is_permanent


@pytest.mark.parametrize("fault", ["outage", "token", "user"])
def test_a_failure_that_can_end_is_temporary_and_shows_no_token(
    phone: LocalServer, bot: Bot, fault: str, caplog: pytest.LogCaptureFixture
) -> None:
    """NOTIFY-33."""
    caplog.set_level(logging.DEBUG)
    phone.is_down = fault == "outage"
    if not phone.is_down:
        phone.account = replace(phone.account, **{fault: "8"})
    bot.show_typing()
    with pytest.raises(SendError) as caught:
        bot.send(OutgoingMessage("Lost"))
    assert not caught.value.is_permanent
    phone.is_down, phone.account = False, bot.account
    bot.send(OutgoingMessage("Back"))
    bot.show_typing()
    assert (phone.texts, phone.typing_count) == (["Back"], 1)
    assert bot.account.token not in "".join(traceback.format_exception(caught.value)) + caplog.text


def test_a_reader_that_missed_a_later_pairing_passes_nothing_on(phone: LocalServer) -> None:
    """NOTIFY-31."""
    with (
        open_bot(replace(phone.account, paired_at=1_700_000_000_000)) as earlier,
        open_bot(replace(phone.account, paired_at=1_700_000_001_000)) as later,
    ):
        later.set_commands({"status": "Long. " * 60, "not valid": "Left out."})
        phone.type("Refund it")
        with pytest.raises(SendError):
            earlier.receive("")
        assert [event.text for event in read(later)] == ["Refund it"]
    assert list(phone.commands) == ["status", "start"]
