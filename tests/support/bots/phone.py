"""The user's side of a chat, which is the same for every stand-in for a service."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal, Self

from peer.channels.wire import BotAccount
from tests.support.polling import wait_until

Origin = Literal["owner", "stranger", "group"]  # "group" is the owner, writing in a group.


@dataclass
class ShownMessage:
    """A message of the bot as the phone shows it.

    Attributes:
        id: The service's ID.
        text: The visible text.
        files: The content of each file by name.
        buttons: The data of each remaining button by label.
        styles: Each style with the text that has it.
    """

    id: int
    text: str
    files: dict[str, bytes] = field(default_factory=dict)
    buttons: dict[str, str] = field(default_factory=dict)
    styles: list[tuple[str, str]] = field(default_factory=list)


class Phone(ABC):
    """A chat service with one bot, as its owner or another user sees it.

    Attributes:
        account: The bot, paired with the owner.
        name: The user's name.
        messages: The bot's messages to the owner, oldest first.
        commands: The bot's menu.
        typing_count: How often the bot has shown that it types.
        acknowledged_count: The number of presses that the bot has acknowledged.
        is_down: Set it to make every request fail.
        retry_after_s: Set it to refuse every message with that rate limit.
        is_blocked: Set it to refuse every message to this user, as after blocking the bot.
    """

    account: BotAccount

    def __init__(self) -> None:
        self.name = "owner"
        self.messages: list[ShownMessage] = []
        self.commands: dict[str, str] = {}
        self.typing_count = 0
        self.acknowledged_count = 0
        self.is_down = False
        self.retry_after_s = 0
        self.is_blocked = False

    @property
    def texts(self) -> list[str]:
        return [message.text for message in self.messages]

    def wait_for(self, text: str) -> ShownMessage:
        """Wait for a message that contains a text, and return the latest one."""
        wait_until(lambda: self.texts, satisfies=lambda texts: any(text in each for each in texts))
        return next(message for message in reversed(self.messages) if text in message.text)

    def write_settings(self, directory: Path) -> dict[str, str]:
        """Write the token into a directory, and return the settings that connect the bot."""
        service = self.account.service
        path = directory / f"{service}-token"
        path.write_text(self.account.token)
        path.chmod(0o600)
        return {
            f"{service}.url": self.account.url,
            f"{service}.token": str(path),
            "telegram.chat" if service == "telegram" else "discord.user": self.account.user,
        }

    @abstractmethod
    def add_user(self, name: str = "manager") -> Self:
        """Return the phone of another user of the bot. There, the origin "owner" is that user."""

    @abstractmethod
    def type(
        self,
        text: str,
        *,
        reply_to: ShownMessage | None = None,
        files: Mapping[str, bytes] | None = None,
        is_forwarded: bool = False,
        origin: Origin = "owner",
    ) -> None:
        """Write to the bot."""

    def forward(self, text: str) -> None:
        self.type(text, is_forwarded=True)

    def send_photo(self, content: bytes, caption: str = "") -> None:
        self.type(caption, files={"photo.jpg": content})

    def press(self, message: ShownMessage, label: str, *, origin: Origin = "owner") -> None:
        self.press_data(message, message.buttons[label], origin=origin)

    @abstractmethod
    def press_data(self, message: ShownMessage, data: str, *, origin: Origin = "owner") -> None:
        """Press a button, even one that the message does not have."""
