"""A chat service in memory, for tests of what uses a bot."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Self

import pytest

from peer.channels.bots import accounts
from peer.channels.bots.base import (
    Bot,
    Event,
    IncomingFile,
    MessagePart,
    PrivateMessage,
    SendError,
    clean_file_name,
)
from peer.channels.wire import BotAccount
from tests.support.bots.phone import Origin, Phone, ShownMessage


class MemoryPhone(Phone):
    """A phone whose `bot` needs no server."""

    def __init__(self) -> None:
        super().__init__()
        self.account = BotAccount("telegram", "http://127.0.0.1:9", "1:made-up", "7")
        self.events: list[Event] = []
        self.bot = MemoryBot(self)

    def install(self, monkeypatch: pytest.MonkeyPatch) -> Self:
        """Make `open_bot` return this phone's bot in the test's process."""
        monkeypatch.setattr(accounts, "load_bot_class", lambda service: lambda account: self.bot)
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
        self.events.append(event._replace(**content) if origin == "owner" else event)


class MemoryBot(Bot):
    """The bot of a `MemoryPhone`. It never waits."""

    max_text_units = 2_000
    max_upload_bytes = 1 << 20
    max_download_bytes = 1 << 20

    def __init__(self, phone: MemoryPhone) -> None:
        super().__init__(phone.account)
        self._phone = phone

    def _connect(self) -> None:
        if self._phone.is_down:
            raise SendError("the server could not be reached")

    def send_part(self, part: MessagePart) -> None:
        self._connect()
        if self._phone.retry_after_s:
            raise SendError("too many requests", retry_after_ms=self._phone.retry_after_s * 1000)
        text, spans = part.content
        message = ShownMessage(
            max((each.id for each in self._phone.messages), default=0) + 1,
            text,
            dict([part.file] if part.file else []),
            dict(part.buttons),
            [(style, text[start:end]) for start, end, style in spans],
        )
        self._phone.messages.append(message)

    def _fetch_events(self, cursor: str) -> list[Event]:
        self._connect()
        return self._phone.events[int(cursor) if cursor.isdigit() else 0 :]

    def wait(self, cursor: str) -> None:
        pass

    def download(self, file: IncomingFile, max_bytes: int) -> bytes:
        self._connect()
        if file.size_bytes > min(max_bytes, self.max_download_bytes):
            raise SendError(f"{file.name} is too large", is_permanent=True)
        return bytes.fromhex(file.handle)

    def acknowledge(self, press: Event, *, remove_buttons: bool = True) -> None:
        self._phone.acknowledged_count += 1
        for message in self._phone.messages:
            if remove_buttons and str(message.id) == press.handle:
                message.buttons = {}

    def show_typing(self) -> None:
        self._phone.typing_count += 1

    def start_pairing(self, code: str) -> str:
        return code

    def list_private_messages(self) -> list[PrivateMessage]:
        user = self.account.user
        return [
            PrivateMessage(each.cursor, user, "owner", each.text) for each in self._phone.events
        ]

    def _locate_file(self, file: IncomingFile) -> str:
        return file.handle

    def _read_menu(self) -> dict[str, str]:
        return self._phone.commands

    def _write_menu(self, menu: Mapping[str, str]) -> None:
        self._phone.commands = dict(menu)

    def close(self) -> None:
        pass
