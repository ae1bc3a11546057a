"""The interface of a bot in a chat service.

Any of the owner's machines may send. One reads: it calls `receive` with its stored cursor, handles
each event and stores that event's cursor, and then calls `wait`. The service keeps the messages, so
a reader that is killed gets the unhandled ones again.

Only what the paired user and the invited people do in their private chats has content, and a
stranger's invitation code. One cursor covers all chats. No error contains the token.

The bot's menu states the time of its latest pairing. A reader compares that with its own before it
passes anything on, so a machine that slept through a later pairing handles nothing a second time.
The menu also holds the `Lease` of a standby that reads in the place of that machine.
"""

from __future__ import annotations

import copy
import hashlib
import re
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from http import HTTPStatus
from typing import ClassVar, NamedTuple, Self

from peer.channels.bots.markup import Span, StyledText, count_units, join_texts
from peer.channels.wire import BotAccount
from peer.home.http import HttpConnectionError, HttpRequestError, send_request
from soma_protocol.errors import SomaError
from soma_protocol.records import replace

MAX_BUTTONS = 20
MAX_BUTTON_DATA_BYTES = 64
MAX_HEADER_CHARS = 300
WAIT_S = 25
TIMEOUT_S = 30
UPLOAD_TIMEOUT_S = 300
PAIRING_MESSAGE = re.compile(r"(?:/start )?(pair-[0-9a-f]{12})", re.IGNORECASE)
INVITATION_MESSAGE = re.compile(r"(?:/start )?(join-[0-9a-f]{20})", re.IGNORECASE)
UNUSABLE_MESSAGE = "Nothing was done: only text and files can be used."
_PAIRING_ENTRY = "Show the help (paired %Y-%m-%d %H:%M:%S UTC)"
_LEASE_ENTRY = re.compile(r"Show the help \((\S+) reads until (.+)\)")
_LEASE_TIME = "%Y-%m-%d %H:%M:%S UTC"
_BLANK_NUMBER = ", part 0000 of 0000"
_CONTINUATION = "… "
_MAX_DESCRIPTION_CHARS = 100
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
    """A message for the user, of any length. It has no mentions and no link previews.

    Attributes:
        text: The text, which is shown literally.
        files: Files to send after the text. A note replaces one that the service would not take.
        buttons: At most `MAX_BUTTONS`. They follow the last part, when all else has arrived.
        header: A literal line of at most `MAX_HEADER_CHARS` that starts every part, so that
            `Event.replied_text` starts with it whichever part the user replies to.
        footer: Literal lines below the text.
        spans: The styles of the text.
        is_numbered: Whether the header of each of several parts has its number, so that the last
            cannot pass for the whole. The rest of a divided line is then marked, too.
    """

    text: str
    files: Sequence[OutgoingFile] = ()
    buttons: Sequence[Button] = ()
    header: str = ""
    footer: str = ""
    spans: Sequence[Span] = ()
    is_numbered: bool = False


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


class PrivateMessage(NamedTuple):
    """A text that any user has typed to a bot in private, with the service's IDs and user name."""

    id: str
    user: str
    user_name: str
    text: str


class Lease(NamedTuple):
    """The name of the standby that last read a bot, and the Unix time at which that ends."""

    machine: str = ""
    until_s: int = 0


class Event(NamedTuple):
    """A message or a press of a button. One to ignore has only an ID and a cursor.

    Attributes:
        id: An ID that is unique among all bots, and the same when the event is repeated.
        cursor: The cursor to store once the event is handled.
        text: The text or the caption.
        marked_text: If the service sends styles apart from `text`, that text with their marks.
        quote: The passage that the user has quoted, or else all of the message replied to.
        is_forwarded: Whether someone other than the user wrote the text and the files.
        replied_text: The text of this bot's message to which the user replied.
        files: The attached files.
        button_data: The `data` of the pressed button.
        refusal: The reply to a message of the user that cannot be used.
        handle: The service's reference to a press, or to a message that `Bot.confirm` marks.
        user: The service's ID of the invited person who wrote or pressed, or "" for the owner.
        invitation: A stranger's message whose stripped text matches `INVITATION_MESSAGE`. After
            accepting it, extend `Bot.people` and receive again from this event's cursor.
    """

    id: str
    cursor: str
    text: str = ""
    marked_text: str = ""
    quote: str = ""
    is_forwarded: bool = False
    replied_text: str = ""
    files: Sequence[IncomingFile] = ()
    button_data: str = ""
    refusal: str = ""
    handle: str = ""
    user: str = ""
    invitation: PrivateMessage | None = None

    @property
    def has_content(self) -> bool:
        """Whether there is anything to handle."""
        return bool(self.text or self.files or self.button_data or self.refusal or self.invitation)


class Bot(ABC):
    """A connection to a bot, for one thread. Close it, or use it as a context manager.

    Methods that make requests raise `SendError`, unless they say otherwise.

    Attributes:
        account: The bot and its user.
        people: For the service's ID of each invited person, the `PrivateMessage.id` with which
            they joined. Only their later messages count. It may be replaced between calls.
        since_ms: For a standby, the Unix time before which the history is not its to read.
        token_help: Instructions for getting a token.
        max_text_units: The length of one message, as `measure_text` counts it.
        max_upload_bytes: The size of the largest file that the bot can send.
        max_download_bytes: The size of the largest file that it can fetch.
    """

    token_help: ClassVar[str]
    max_text_units: ClassVar[int]
    max_upload_bytes: ClassVar[int]
    max_download_bytes: ClassVar[int]

    def __init__(self, account: BotAccount) -> None:
        self.account = account
        self.people: Mapping[str, str] = {}
        self.since_ms = 0
        self._is_superseded = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def open_chat(self, user: str) -> Self:
        """Return a view that sends to another user through this connection, without a request.

        Do not read from the view, and close only the original.
        """
        view = copy.copy(self)
        view.account = replace(self.account, user=user)
        return view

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
        body = StyledText(message.text, tuple(message.spans))
        if message.footer:
            body = body.add_line(StyledText(message.footer))
        # An override of the direction would show an address or an amount backwards.
        body = body._replace(text=re.sub("[\u202d\u202e]", "\ufffd", body.text))
        files = []
        for file in message.files:
            name = clean_file_name(file.name)
            if 0 < len(file.content) <= self.max_upload_bytes:
                files.append(MessagePart(header, file._replace(name=name)))
            else:
                reason = f"over {self.max_upload_bytes >> 20} MiB" if file.content else "empty"
                body = body.add_line(StyledText(f"The file {name} was not sent: it is {reason}."))
        contents = [header.add_line(piece) for _, piece in self._divide(header, body)]
        if message.is_numbered and len(contents) > 1:
            contents = self._number_parts(message.header, body)
        parts = [*map(MessagePart, contents), *files]
        if header.text and not parts:
            parts = [MessagePart(header)]
        return [*parts[:-1], *(last._replace(buttons=message.buttons) for last in parts[-1:])]

    def _divide(self, header: StyledText, body: StyledText) -> list[tuple[int, StyledText]]:
        def measure(piece: StyledText) -> int:
            return self.measure_text(header.add_line(piece))

        return list(body.divide(measure, self.max_text_units))

    def _number_parts(self, header: str, body: StyledText) -> list[StyledText]:
        pieces = self._divide(StyledText(f"{header}{_BLANK_NUMBER}\n{_CONTINUATION}"), body)
        contents = []
        for number, (start, piece) in enumerate(pieces, 1):
            mark = _CONTINUATION if start and body.text[start - 1] != "\n" else ""
            heading = StyledText(f"{header}, part {number} of {len(pieces)}\n{mark}")
            contents.append(join_texts([heading, piece]))
        return contents

    def measure_text(self, content: StyledText) -> int:
        """Return the length that the service counts for a text."""
        return count_units(content.text)

    @abstractmethod
    def send_part(self, part: MessagePart) -> None:
        """Send one part. It waits out a rate limit that is short."""

    def receive(self, cursor: str) -> list[Event]:
        """Return the next events after a cursor, oldest first. Earlier ones may be deleted.

        "" and the cursor of another bot or pairing stand for the time of the pairing.
        """
        events = [] if self._is_superseded else self._fetch_events(cursor)
        if events or self._is_superseded:
            self.require_latest_pairing()
        return [
            Event(event.id, event.cursor) if PAIRING_MESSAGE.fullmatch(event.text) else event
            for event in events
        ]

    def require_latest_pairing(self) -> None:
        """Raise `SendError` if the service has a later pairing, or cannot be asked (NOTIFY-31)."""
        if self.account.paired_at and not self._is_superseded:
            self._is_superseded = self.fetch_pairing_time() > self.account.paired_at
        if self._is_superseded:
            raise SendError(
                "the bot was paired again, so this machine no longer reads it",
                f"to read it here, run `peer channel add {self.account.service}`",
            )

    @abstractmethod
    def confirm(self, cursor: str, handle: str) -> None:
        """Keep a handled event in this user's chat from any other machine that reads later."""

    def fetch_lease(self) -> Lease:
        """Return the latest lease, which may have ended, or an empty one."""
        if entry := _LEASE_ENTRY.fullmatch(self._read_menu().get("help", "")):
            with suppress(ValueError):
                until = datetime.strptime(entry[2], _LEASE_TIME).replace(tzinfo=UTC)
                return Lease(entry[1], int(until.timestamp()))
        return Lease()

    def store_lease(self, lease: Lease) -> None:
        """Replace the lease. A new pairing removes it."""
        until = datetime.fromtimestamp(lease.until_s, UTC).strftime(_LEASE_TIME)
        entry = f"Show the help ({lease.machine} reads until {until})"
        self._write_menu(self._read_menu() | {"help": entry})

    @abstractmethod
    def wait(self, cursor: str) -> None:
        """Return once there may be an event, or after `WAIT_S`. Only `receive` reports failures."""

    def download(self, file: IncomingFile, max_bytes: int) -> bytes:
        """Fetch a file. Exceeding `max_bytes` or `max_download_bytes` is a permanent error."""
        max_bytes = min(max_bytes, self.max_download_bytes)
        too_large = f"{file.name} is larger than {max_bytes / (1 << 20):.3g} MiB"
        if file.size_bytes > max_bytes:
            raise SendError(too_large, is_permanent=True)
        url = self._locate_file(file)
        if not re.fullmatch(r"https?://[!-~]+", url):
            raise SendError(f"{file.name} has no valid address", is_permanent=True)
        try:
            response = send_request(url, None, {}, TIMEOUT_S, max_bytes=max_bytes)
        except HttpConnectionError as error:
            raise SendError(str(error)) from None
        except HttpRequestError:
            raise SendError(too_large, is_permanent=True) from None
        if response.status != HTTPStatus.OK:
            raise SendError(
                f"the server returned HTTP {response.status} for {file.name}",
                is_permanent=response.status < HTTPStatus.TOO_MANY_REQUESTS,
            )
        return response.content

    @abstractmethod
    def acknowledge(self, press: Event, *, remove_buttons: bool = True) -> None:
        """Show that a press was handled. A failure is ignored."""

    @abstractmethod
    def show_typing(self) -> None:
        """Show for about five seconds that an answer is on its way. A failure is ignored."""

    def set_commands(self, commands: Mapping[str, str]) -> None:
        """Fill the menu, from names without a slash to descriptions. A choice arrives as text.

        This also records the account's pairing as the latest. Names that a service would refuse
        are left out of the menu, and can still be typed.
        """
        menu = {
            name: description[:_MAX_DESCRIPTION_CHARS]
            for name, description in commands.items()
            if re.fullmatch(r"[a-z0-9_]{1,32}", name)
        }
        paired_at = datetime.fromtimestamp(self.account.paired_at // 1000, UTC)
        self._write_menu(menu | {"start": paired_at.strftime(_PAIRING_ENTRY)})

    def fetch_pairing_time(self) -> int:
        """Return the `paired_at` of the latest pairing, cut to a whole second, or 0 if unknown."""
        entry = self._read_menu().get("start", "")
        with suppress(ValueError):
            paired_at = datetime.strptime(entry, _PAIRING_ENTRY).replace(tzinfo=UTC)
            return int(paired_at.timestamp()) * 1000
        return 0

    @abstractmethod
    def start_pairing(self, code: str) -> str:
        """Check the token, and return instructions for sending a code to the bot."""

    @abstractmethod
    def describe_invitation(self, code: str) -> str:
        """Return a person's instructions for sending a code. It does not disturb the reader."""

    @abstractmethod
    def list_private_messages(self) -> list[PrivateMessage]:
        """Return the latest messages from anyone, after `start_pairing`. Some may be repeated."""

    @abstractmethod
    def close(self) -> None:
        """End the connection."""

    @abstractmethod
    def _fetch_events(self, cursor: str) -> list[Event]:
        """Return the next events after a cursor."""

    @abstractmethod
    def _locate_file(self, file: IncomingFile) -> str:
        """Return the URL of a file's content."""

    @abstractmethod
    def _read_menu(self) -> dict[str, str]:
        """Return the description of each command."""

    @abstractmethod
    def _write_menu(self, menu: Mapping[str, str]) -> None:
        """Replace the commands."""

    def identify_event(self, number: int) -> str:
        """Return the `Event.id` for the service's number of an event."""
        return self._hash(str(number))

    def _build_event(
        self, number: int, position: tuple[int, int], offsets: Mapping[str, int]
    ) -> Event:
        """Return an empty event whose cursor holds a position, and further ones by name."""
        scope = self._hash(f"paired {self.account.paired_at}")
        suffix = "".join(f":{name}={value}" for name, value in sorted(offsets.items()))
        return Event(self.identify_event(number), f"{scope}:{position[0]}:{position[1]}{suffix}")

    def _parse_cursor(self, cursor: str) -> tuple[int, int] | None:
        """Return the position in a cursor, or None if it is not from this bot and pairing."""
        scope = self._hash(f"paired {self.account.paired_at}")
        match = re.fullmatch(rf"{scope}:(\d+):(\d+)(?::\w+=\d+)*", cursor)
        return (int(match[1]), int(match[2])) if match else None

    def _parse_offsets(self, cursor: str) -> dict[str, int]:
        """Return the named positions in a cursor of this bot and pairing."""
        offsets = re.findall(r":(\w+)=(\d+)", cursor) if self._parse_cursor(cursor) else ()
        return {name: int(value) for name, value in offsets}

    def _hash(self, text: str) -> str:
        key = ascii((self.account.service, self.account.bot_id, text))
        return hashlib.sha256(key.encode()).hexdigest()[:12]


def format_quote(text: str, file_names: Iterable[str]) -> str:
    """Return the `Event.quote` for a whole message, whose files are only named."""
    return "\n".join(filter(None, [text, *(f"(file: {name})" for name in file_names)]))


def clean_file_name(name: str) -> str:
    """Return a short name that is no path, hidden file, option or device on any system."""
    name = re.sub(r"[^\w.()+ -]", "_", re.split(r"[/\\]", name)[-1])
    name = name.encode()[-_MAX_FILE_NAME_BYTES:].decode(errors="ignore").strip(". -")
    is_device = re.match(r"(con|prn|aux|nul|com\w|lpt\w) *(\.|$)", name, re.IGNORECASE)
    return f"_{name}" if is_device else name or "file"
