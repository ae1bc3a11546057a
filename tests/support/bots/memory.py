"""A chat service in memory, for tests of what uses a bot."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import Any, Self

import pytest

from peer.channels.bots import accounts
from peer.channels.bots.base import (
    INVITATION_MESSAGE,
    Bot,
    Event,
    IncomingFile,
    MessagePart,
    PrivateMessage,
    SendError,
    clean_file_name,
)
from peer.channels.wire import BotAccount
from soma_protocol.records import replace
from tests.support.bots.phone import Origin, Phone, ShownMessage


class MemoryPhone(Phone):
    """A phone whose `bot` needs no server."""

    def __init__(self) -> None:
        super().__init__()
        self.account = BotAccount("telegram", "http://127.0.0.1:9", "1:made-up", "7")
        self.events: list[Event] = []
        self.others: dict[str, MemoryPhone] = {}
        self.bot = MemoryBot(self)

    def add_user(self, name: str = "manager") -> Self:
        other = copy.copy(self)
        Phone.__init__(other)
        other.account = replace(self.account, user=str(1001 + len(self.others)))
        other.name = name
        self.others[other.account.user] = other
        return other

    def install(self, monkeypatch: pytest.MonkeyPatch) -> Self:
        """Make `open_bot` return this phone's bot in the test's process."""

        def open_bot(account: BotAccount) -> Bot:
            return self.bot.open_chat(account.user) if account.user in self.others else self.bot

        monkeypatch.setattr(accounts, "load_bot_class", lambda service: open_bot)
        return self

    def type(
        self,
        text: str,
        *,
        reply_to: ShownMessage | None = None,
        files: Mapping[str, bytes] | None = None,
        is_forwarded: bool = False,
        origin: Origin = "owner",
    ) -> None:
        incoming = tuple(
            IncomingFile(clean_file_name(name), len(content), content.hex())
            for name, content in (files or {}).items()
        )
        replied = reply_to.text if reply_to else ""
        content = {"text": text, "files": incoming, "is_forwarded": is_forwarded}
        self._add(origin, **content, replied_text=replied, quote=replied)

    def press_data(self, message: ShownMessage, data: str, *, origin: Origin = "owner") -> None:
        self._add(origin, button_data=data, handle=str(message.id))

    def _add(self, origin: Origin, **content: Any) -> None:
        number = len(self.events) + 1
        event = Event(f"{number:012x}", str(number))
        user = {"owner": "" if self.name == "owner" else self.account.user, "stranger": "666"}
        self.events.append(
            event._replace(user=user[origin], **content) if origin in user else event
        )


class MemoryBot(Bot):
    """The bot of a `MemoryPhone`. It never waits."""

    max_text_units = 2_000
    max_upload_bytes = 1 << 20
    max_download_bytes = 1 << 20

    def __init__(self, phone: MemoryPhone) -> None:
        super().__init__(phone.account)
        self._phone = phone

    @property
    def _chat(self) -> MemoryPhone:
        return self._phone.others.get(self.account.user, self._phone)

    def _connect(self) -> None:
        if self._phone.is_down:
            raise SendError("the server could not be reached")

    def send_part(self, part: MessagePart) -> None:
        self._connect()
        if self._phone.retry_after_s:
            raise SendError("too many requests", retry_after_ms=self._phone.retry_after_s * 1000)
        if self._chat.is_blocked:
            raise SendError("the server returned HTTP 403")
        text, spans = part.content
        message = ShownMessage(
            max((each.id for each in self._chat.messages), default=0) + 1,
            text,
            dict([part.file] if part.file else []),
            dict(part.buttons),
            [(style, text[start:end]) for start, end, style in spans],
        )
        self._chat.messages.append(message)

    def _fetch_events(self, cursor: str) -> list[Event]:
        self._connect()
        events = self._phone.events[int(cursor) if cursor.isdigit() else 0 :]
        return [self._filter_event(event) for event in events]

    def _filter_event(self, event: Event) -> Event:
        empty, text = Event(event.id, event.cursor), event.text.strip()
        if not event.user:
            return event
        if event.user in self.people:
            return event if int(event.cursor) > int(self.people[event.user]) else empty
        if event.is_forwarded or event.files or not INVITATION_MESSAGE.fullmatch(text):
            return empty
        sender = self._phone.others.get(event.user)
        name = sender.name if sender else "stranger"
        return empty._replace(invitation=PrivateMessage(event.cursor, event.user, name, text))

    def confirm(self, cursor: str, handle: str) -> None:
        self._connect()

    def wait(self, cursor: str) -> None:
        pass

    def download(self, file: IncomingFile, max_bytes: int) -> bytes:
        self._connect()
        if file.size_bytes > min(max_bytes, self.max_download_bytes):
            raise SendError(f"{file.name} is too large", is_permanent=True)
        return bytes.fromhex(file.handle)

    def acknowledge(self, press: Event, *, remove_buttons: bool = True) -> None:
        self._chat.acknowledged_count += 1
        for message in self._chat.messages:
            if remove_buttons and str(message.id) == press.handle:
                message.buttons = {}

    def show_typing(self) -> None:
        self._chat.typing_count += 1

    def start_pairing(self, code: str) -> str:
        return code

    def describe_invitation(self, code: str) -> str:
        return code

    def list_private_messages(self) -> list[PrivateMessage]:
        user = self.account.user
        return [
            PrivateMessage(each.cursor, each.user or user, "owner", each.text)
            for each in self._phone.events
        ]

    def _locate_file(self, file: IncomingFile) -> str:
        return file.handle

    def _read_menu(self) -> dict[str, str]:
        return self._phone.commands

    def _write_menu(self, menu: Mapping[str, str]) -> None:
        self._phone.commands = dict(menu)

    def close(self) -> None:
        pass
