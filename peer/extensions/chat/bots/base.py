"""The interface of a bot in a chat service.

Any of the owner's machines may send. One reads: it calls `receive` with its stored cursor, handles
each event and stores that event's cursor, and then calls `wait`. The service keeps the messages, so
a reader that is killed gets the unhandled ones again.

Only what the paired user does in the private chat has content. No error contains the token.
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import ClassVar, NamedTuple, Self

from peer.extensions.chat.bots.markup import StyledText, count_units, parse_markdown
from peer.extensions.chat.wire import BotAccount
from soma_protocol.errors import SomaError

MAX_BUTTONS = 5
MAX_BUTTON_DATA_BYTES = 64
MAX_HEADER_CHARS = 300
WAIT_S = 25
_MAX_FILE_NAME_BYTES = 120


class SendError(SomaError):
    """A request to a service failed. The message contains neither its URL nor its token.

    Attributes:
        retry_after_ms: The wait that the service has asked for, or 0.
        is_permanent: Whether the service refuses this message or file, so that a retry is useless.
            What the user can repair, such as a revoked token, is not permanent.
    """

    def __init__(
        self, problem: str, remedy: str = "", *, retry_after_ms: int = 0, is_permanent: bool = False
    ) -> None:
        super().__init__(problem, remedy)
        self.retry_after_ms = retry_after_ms
        self.is_permanent = is_permanent


class Button(NamedTuple):
    """A button below a message. A press returns `data`, of at most `MAX_BUTTON_DATA_BYTES`."""

    label: str
    data: str


class OutgoingFile(NamedTuple):
    """A file for the user."""

    name: str
    content: bytes


class OutgoingMessage(NamedTuple):
    """A message for the user, of any length. It mentions nobody and has no link previews.

    Attributes:
        text: The text, which is shown literally unless `is_markdown` is set.
        files: Files to send after the text. A note replaces one that the service would not take.
        buttons: At most `MAX_BUTTONS`. They follow the last part, when all else has arrived.
        header: A literal line of at most `MAX_HEADER_CHARS` that starts every part, so that
            `Event.replied_text` starts with it whichever part the user replies to.
        is_markdown: Whether to render the text. A link still shows its address.
    """

    text: str
    files: Sequence[OutgoingFile] = ()
    buttons: Sequence[Button] = ()
    header: str = ""
    is_markdown: bool = False


class MessagePart(NamedTuple):
    """As much of a message as one request can carry."""

    content: StyledText
    file: OutgoingFile | None = None
    buttons: Sequence[Button] = ()


class IncomingFile(NamedTuple):
    """A file from the user, for `Bot.download`.

    Attributes:
        name: A name without a directory that is valid on every system. It need not be unique.
        size_bytes: The announced size, or 0 if it is unknown.
        handle: The service's reference to the content.
    """

    name: str
    size_bytes: int
    handle: str


class Event(NamedTuple):
    """A message or a press of a button. One to ignore has only an ID and a cursor.

    Attributes:
        id: An ID that is unique among all bots, and the same when the event is repeated.
        cursor: The cursor to store once the event is handled.
        text: The text or the caption.
        is_forwarded: Whether someone other than the user wrote the text and the files.
        replied_text: The text of this bot's message to which the user replied.
        files: The attached files.
        button_data: The `data` of the pressed button.
        refusal: The reply to a message of the user that cannot be used.
        handle: The service's reference to a press.
    """

    id: str
    cursor: str
    text: str = ""
    is_forwarded: bool = False
    replied_text: str = ""
    files: Sequence[IncomingFile] = ()
    button_data: str = ""
    refusal: str = ""
    handle: str = ""


class Bot(ABC):
    """A connection to a bot, for one thread. Close it, or use it as a context manager.

    Methods that make requests raise `SendError`, unless they say otherwise.

    Attributes:
        account: The bot and its user.
        max_text_units: The length of one message, as `measure_text` counts it.
        max_upload_bytes: The size of the largest file that the bot can send.
        max_download_bytes: The size of the largest file that it can fetch.
    """

    max_text_units: ClassVar[int]
    max_upload_bytes: ClassVar[int]
    max_download_bytes: ClassVar[int]

    def __init__(self, account: BotAccount) -> None:
        self.account = account

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def send(self, message: OutgoingMessage) -> None:
        """Send all parts of a message. To record the progress, use `split` and `send_part`."""
        for part in self.split(message):
            self.send_part(part)

    def split(self, message: OutgoingMessage) -> list[MessagePart]:
        """Divide a message into parts, always in the same way. An empty message has none.

        Raises:
            ValueError: The header or the buttons exceed their limits.
        """
        if (
            len(message.header) > MAX_HEADER_CHARS
            or len(message.buttons) > MAX_BUTTONS
            or any(len(button.data.encode()) > MAX_BUTTON_DATA_BYTES for button in message.buttons)
        ):
            raise ValueError("the header or the buttons of a message exceed their limits")
        header = StyledText(message.header)
        body = parse_markdown(message.text) if message.is_markdown else StyledText(message.text)
        files = []
        for file in message.files:
            name = clean_file_name(file.name)
            if 0 < len(file.content) <= self.max_upload_bytes:
                files.append(MessagePart(header, file._replace(name=name)))
            else:
                reason = f"over {self.max_upload_bytes >> 20} MiB" if file.content else "empty"
                body = body.add_line(StyledText(f"The file {name} was not sent: it is {reason}."))
        pieces = body.divide(
            lambda piece: self.measure_text(header.add_line(piece)), self.max_text_units
        )
        parts = [*(MessagePart(header.add_line(piece)) for piece in pieces), *files]
        if header.text and not parts:
            parts = [MessagePart(header)]
        return [*parts[:-1], *(last._replace(buttons=message.buttons) for last in parts[-1:])]

    def measure_text(self, content: StyledText) -> int:
        """Return the length that the service counts for a text."""
        return count_units(content.text)

    @abstractmethod
    def send_part(self, part: MessagePart) -> None:
        """Send one part. It waits out a rate limit of a few seconds."""

    @abstractmethod
    def receive(self, cursor: str) -> list[Event]:
        """Return the next events after a cursor, oldest first. Earlier ones may be deleted.

        "" and the cursor of another bot or pairing stand for the time of the pairing.
        """

    @abstractmethod
    def wait(self, cursor: str) -> None:
        """Return once there may be an event, or after `WAIT_S`. Only `receive` reports failures."""

    @abstractmethod
    def download(self, file: IncomingFile, max_bytes: int) -> bytes:
        """Fetch a file. Exceeding `max_bytes` or `max_download_bytes` is a permanent error."""

    @abstractmethod
    def acknowledge(self, press: Event, *, remove_buttons: bool = True) -> None:
        """Show that a press was handled. A failure is ignored."""

    @abstractmethod
    def show_typing(self) -> None:
        """Show for about five seconds that an answer is on its way. A failure is ignored."""

    @abstractmethod
    def set_commands(self, commands: Mapping[str, str]) -> None:
        """Fill the menu, from names without a slash to descriptions. A choice arrives as text."""

    @abstractmethod
    def close(self) -> None:
        """End the connection."""


def clean_file_name(name: str) -> str:
    """Return a short name that is no path, hidden file, option or device on any system."""
    name = re.sub(r"[^\w.()+ -]", "_", re.split(r"[/\\]", name)[-1])
    name = name.encode()[-_MAX_FILE_NAME_BYTES:].decode(errors="ignore").strip(". -")
    is_device = re.match(r"(con|prn|aux|nul|com\w|lpt\w) *(\.|$)", name, re.IGNORECASE)
    return f"_{name}" if is_device else name or "file"
