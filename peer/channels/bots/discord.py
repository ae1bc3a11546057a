"""A client of Discord, through discord.py, whose event loop runs in a thread of its own.

Messages are always read from the history of each private chat, so none is lost while the reader is
down. The gateway only wakes the reader and brings interactions, and is opened by the first `wait`.
Discord keeps no position for a reader, so the bot's reaction marks a handled message for others.

An interaction must be answered within three seconds, which that thread does at once. The answer to
a command from the menu repeats the command, and so puts it into the history. A press exists only in
memory: if the reader is killed before it is handled, the buttons remain. So does a stranger's
invitation code, which must then be sent again.
"""

from __future__ import annotations

import asyncio
import io
import logging
import threading
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Any, NamedTuple
from urllib.request import getproxies, proxy_bypass

import aiohttp
import discord
from discord.gateway import DiscordWebSocket
from discord.http import Route
from yarl import URL

from peer.channels.bots.base import (
    INVITATION_MESSAGE,
    TIMEOUT_S,
    UNUSABLE_MESSAGE,
    UPLOAD_TIMEOUT_S,
    WAIT_S,
    Bot,
    Event,
    IncomingFile,
    MessagePart,
    PrivateMessage,
    SendError,
    format_quote,
)
from peer.channels.bots.discord_content import Json, list_files, locate_content, read_text
from peer.channels.bots.discord_markup import format_content, restore_text
from peer.channels.bots.markup import StyledText, count_units
from peer.channels.wire import BotAccount
from peer.home.clock import SystemClock

_MAX_EVENTS = 100
_MAX_CODES_PER_USER = 10
_PERSON_TIMEOUT_S = 10
_HANDLED_MARK = "\N{EYES}"
_START_OFFSET = "start"
_INVITATION_OFFSET = "invitation"
_MAX_ARGUMENT_CHARS = 900  # With its escapes, the repeated command must fit into a message.
_UNPAIRED_HISTORY_S = 600  # A bot that was set up by hand must not act on its whole history.
_MIN_SESSION_INTERVAL_MS = 120_000  # Discord revokes a token after 1,000 sessions in a day.
_NEW_TOKEN = "get a new token, and run `peer channel add discord`"
_SHARE_SERVER = "share a server with the bot, and allow direct messages from it"
_REMEDIES: dict[int, str] = {
    HTTPStatus.UNAUTHORIZED: _NEW_TOKEN,
    HTTPStatus.FORBIDDEN: _SHARE_SERVER,
}
# Discord documents the meaning of these error codes, but not their HTTP status.
_REMEDIES_BY_CODE = {
    **dict.fromkeys((50007, 50278), _SHARE_SERVER),
    **dict.fromkeys((40003, 40004, 40333), "wait until Discord lifts its block"),
}
_BLOCKED_CONTENT_CODES = (20009, 200000, 240000)
_WRITTEN_TYPES = (discord.MessageType.default.value, discord.MessageType.reply.value)

logging.getLogger("discord").propagate = False  # Its records may contain tokens.


class _Press(NamedTuple):
    id: int
    user: str
    data: str
    message_id: int


class _Client(discord.Client):
    """A session that keeps the gateway's events, and sets `news` if that may have content."""

    def __init__(self, bot: Bot, news: threading.Event) -> None:
        url = URL(bot.account.url)
        super().__init__(
            intents=discord.Intents(dm_messages=True),
            allowed_mentions=discord.AllowedMentions.none(),
            max_messages=None,
            max_ratelimit_timeout=TIMEOUT_S,
            proxy=None if proxy_bypass(url.host or "") else getproxies().get(url.scheme),
        )
        # Each user has a queue, so that no user can push out the presses of another.
        self.presses: dict[str, deque[_Press]] = defaultdict(lambda: deque(maxlen=_MAX_EVENTS))
        self.invitations: deque[PrivateMessage] = deque(maxlen=_MAX_EVENTS)
        self.private_messages: deque[PrivateMessage] = deque(maxlen=_MAX_EVENTS)
        self._bot = bot
        self._news = news

    async def open_chat(self, user: str) -> discord.DMChannel:
        return await self.create_dm(discord.Object(user))

    async def read_history(self, user: str, after: int) -> list[Json]:
        """Return the next messages in a user's chat. A person's chat that fails has none."""
        is_owner = user == self._bot.account.user
        try:
            async with asyncio.timeout(None if is_owner else _PERSON_TIMEOUT_S):
                chat = await self.open_chat(user)
                route = Route("GET", "/channels/{channel_id}/messages", channel_id=chat.id)
                query = {"limit": _MAX_EVENTS, "after": after}
                messages: list[Json] = await self.http.request(route, params=query)
                for message in messages:
                    await self._add_original(message)
        except discord.DiscordException, aiohttp.ClientError, OSError:
            if is_owner:
                raise
            return []  # The position stays, so the messages are read once the chat works again.
        if len(messages) == _MAX_EVENTS:
            self._news.set()
        return messages

    async def fetch_message(self, chat_id: str, message_id: str) -> Json | None:
        """Return a message, or None if it has been deleted."""
        with suppress(discord.NotFound):
            return dict(await self.http.get_message(chat_id, message_id))
        return None

    async def _add_original(self, message: Json) -> None:
        """Give a reply the message that it answers, which Discord does not always include."""
        is_reply = message["type"] == discord.MessageType.reply.value
        if is_reply and "referenced_message" not in message:
            number = message["message_reference"]["message_id"]
            message["referenced_message"] = await self.fetch_message(message["channel_id"], number)

    def _is_known(self, user: str) -> bool:
        return user == self._bot.account.user or user in self._bot.people

    def _keep_invitation(self, entry: PrivateMessage) -> None:
        earlier = [each for each in self.invitations if each.user == entry.user]
        if len(earlier) >= _MAX_CODES_PER_USER:  # One stranger must not push out a person's code.
            self.invitations.remove(earlier[0])
        self.invitations.append(entry)
        self._news.set()

    async def on_connect(self) -> None:
        self._news.set()

    async def on_message(self, message: discord.Message) -> None:
        author = message.author
        if not isinstance(message.channel, discord.DMChannel) or author.bot:
            return
        text = message.content.strip()
        entry = PrivateMessage(str(message.id), str(author.id), author.name, text)
        is_typed = not (message.message_snapshots or message.attachments or message.is_system())
        if not self._bot.account.user:
            self.private_messages.append(entry)
        elif is_typed and INVITATION_MESSAGE.fullmatch(text):
            self._keep_invitation(entry)  # Even a person's, who may have been removed just now.
        elif self._is_known(entry.user):
            self._news.set()

    async def on_interaction(self, interaction: discord.Interaction) -> None:
        user = str(interaction.user.id)
        if not self._is_known(user) or not interaction.context.dm_channel:
            return
        data: Mapping[str, Any] = interaction.data or {}
        if interaction.type is discord.InteractionType.component and interaction.message:
            press = _Press(interaction.id, user, data["custom_id"], interaction.message.id)
            self.presses[user].append(press)
            self._news.set()
            await interaction.response.defer()
        elif interaction.type is discord.InteractionType.application_command:
            words = [f"/{data['name']}", *(str(each["value"]) for each in data.get("options", ()))]
            content = format_content(StyledText(" ".join(words)))
            await interaction.response.send_message(content, suppress_embeds=True)
            self._news.set()


class DiscordBot(Bot):
    """A bot on Discord. A cursor holds the IDs of the owner's last message and last press.

    Its offsets hold the same for each person, also if removed, the ID of the last invitation, and
    the ID at which the reading began.
    """

    token_help = (
        "At https://discord.com/developers/applications, create an application.\n"
        'On its page "Bot", press "Reset Token". It needs no privileged intent.'
    )
    max_text_units = 2_000
    max_upload_bytes = 20 << 20
    max_download_bytes = 50 << 20

    def __init__(self, account: BotAccount) -> None:
        super().__init__(account)
        self._clock = SystemClock()
        self._news = threading.Event()
        self._original = self  # A view from `open_chat` uses the original's client.
        self._client: _Client | None = None
        self._gateway: asyncio.Task[None] | None = None
        self._next_session_ms = 0
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._loop = self._runner.get_loop()
        self._thread = threading.Thread(target=self._run_loop, daemon=True)
        self._thread.start()

    def measure_text(self, content: StyledText) -> int:
        return count_units(format_content(content))

    def send_part(self, part: MessagePart) -> None:
        async def send(client: _Client) -> None:
            view = discord.ui.View(timeout=None)
            for label, data in part.buttons:
                view.add_item(discord.ui.Button(label=label, custom_id=data))
            view.stop()  # The library would otherwise keep it for callbacks.
            file = part.file
            files = [discord.File(io.BytesIO(file.content), file.name)] if file else []
            chat = await client.open_chat(self.account.user)
            text = format_content(part.content)
            try:
                await chat.send(text, files=files, view=view, suppress_embeds=True)
            except discord.HTTPException as error:
                raise _convert_error(error, is_permanent=_is_refused(error)) from None

        self._call(send, UPLOAD_TIMEOUT_S if part.file else 2 * TIMEOUT_S)

    def wait(self, cursor: str) -> None:
        with suppress(SendError):
            self._call(self._open_gateway)
        self._news.wait(WAIT_S)

    def confirm(self, cursor: str, handle: str) -> None:
        async def mark(client: _Client) -> None:
            # The user may have deleted the message, or blocked the bot.
            with suppress(discord.NotFound, discord.Forbidden):
                chat = await client.open_chat(self.account.user)
                await client.http.add_reaction(chat.id, handle, _HANDLED_MARK)

        if handle:
            self._call(mark)

    def acknowledge(self, press: Event, *, remove_buttons: bool = True) -> None:
        async def remove(client: _Client) -> None:
            chat = await client.open_chat(self.account.user)
            await chat.get_partial_message(int(press.handle)).edit(view=None)

        if remove_buttons:
            with suppress(SendError):
                self._call(remove)

    def show_typing(self) -> None:
        async def show(client: _Client) -> None:
            await (await client.open_chat(self.account.user)).typing()

        with suppress(SendError):
            self._call(show)

    def start_pairing(self, code: str) -> str:
        async def start(client: _Client) -> str:
            if client.application and client.application.interactions_endpoint_url:
                raise SendError(
                    "another program gets this bot's buttons and commands",
                    "remove the application's Interactions Endpoint URL, or use a new bot",
                )
            await self._open_gateway(client)
            await client.wait_for("connect")
            return (
                "Add the bot to a server of yours, so that you can write to it:\n"
                f"  https://discord.com/oauth2/authorize?client_id={client.application_id}"
                f"&scope=bot\nThen send this code to {client.user} in a direct message:\n  {code}"
            )

        return self._call(start)

    def describe_invitation(self, code: str) -> str:
        async def describe(client: _Client) -> str:
            return (
                f"Join a server that the bot {client.user} is in.\n"
                f"Then send this code to it in a direct message:\n  {code}"
            )

        return self._call(describe)

    def list_private_messages(self) -> list[PrivateMessage]:
        async def collect(client: _Client) -> list[PrivateMessage]:
            await self._open_gateway(client)
            return list(client.private_messages)

        return self._call(collect)

    def close(self) -> None:
        if self is self._original and self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()

    def _locate_file(self, file: IncomingFile) -> str:
        """Return a new URL, because the one that came with the message may have expired."""
        url, *place = file.handle.split(" ")
        message = self._call(lambda client: client.fetch_message(*place)) if place else None
        for current in list_files(message) if message else ():
            if locate_content(current.handle) == locate_content(url):
                return current.handle.partition(" ")[0]
        return url

    def _read_menu(self) -> dict[str, str]:
        entries = self._call(lambda client: client.http.request(_route_menu(client, "GET")))
        return {entry["name"]: entry["description"] for entry in entries}

    def _write_menu(self, menu: Mapping[str, str]) -> None:
        option = {
            "type": discord.AppCommandOptionType.string.value,
            "name": "text",
            "description": "What follows the command",
            "max_length": _MAX_ARGUMENT_CHARS,
        }
        contexts = discord.app_commands.AppCommandContext(dm_channel=True).to_array()
        entries = [
            {"name": name, "description": text, "options": [option], "contexts": contexts}
            for name, text in menu.items()
        ]
        self._call(lambda client: client.http.request(_route_menu(client, "PUT"), json=entries))

    def _fetch_events(self, cursor: str) -> list[Event]:
        self._news.clear()
        position = self._parse_cursor(cursor)
        start = position or (self._find_start(), 0)
        offsets = {_START_OFFSET: self._find_start()} | self._parse_offsets(cursor)
        events = self._call(lambda client: self._read_chats(client, start, offsets))
        if events or position or self.account.start:
            return events
        return [self._build_event(0, start, offsets)]  # Its cursor keeps the start from moving on.

    def _find_start(self) -> int:
        recent_ms = self.since_ms or self._clock.wall_ms() - 1000 * _UNPAIRED_HISTORY_S
        return int(self.account.start or _convert_time(recent_ms))

    async def _read_chats(
        self, client: _Client, position: tuple[int, int], offsets: dict[str, int]
    ) -> list[Event]:
        """Merge the next messages and presses of all users, and the strangers' invitations."""
        owner = self.account.user
        earliest = _convert_time(self.since_ms)
        starts = {
            user: max(int(start), offsets[_START_OFFSET], earliest)
            for user, start in self.people.items()
        }
        starts[owner] = earliest
        offsets = offsets | {owner: position[0], _name_press_offset(owner): position[1]}
        histories = await asyncio.gather(
            *(client.read_history(user, max(starts[user], offsets.get(user, 0))) for user in starts)
        )
        # Each ID has the event's user and source, and the offsets that move to it.
        sources: dict[int, tuple[str, Json | _Press | PrivateMessage]] = {}
        moved: dict[int, list[str]] = defaultdict(list)
        for invitation in client.invitations:
            if (number := int(invitation.id)) > offsets.get(
                _INVITATION_OFFSET, offsets[_START_OFFSET]
            ):
                moved[number].append(_INVITATION_OFFSET)
                if invitation.user not in starts:
                    sources[number] = ("", invitation)
        for user, history in zip(starts, histories, strict=True):
            for message in history:
                sources[int(message["id"])] = (user, message)
                moved[int(message["id"])].append(user)
            for press in client.presses[user]:
                if press.id > max(starts[user], offsets.get(_name_press_offset(user), 0)):
                    sources[press.id] = (user, press)
                    moved[press.id].append(_name_press_offset(user))
        events = []
        for number in sorted(moved):
            offsets |= dict.fromkeys(moved[number], number)
            if number in sources:
                person_offsets = dict(offsets)
                position = (
                    person_offsets.pop(owner),
                    person_offsets.pop(_name_press_offset(owner)),
                )
                event = self._build_event(number, position, person_offsets)
                events.append(self._parse_source(client, event, *sources[number]))
        return events

    def _parse_source(
        self,
        client: _Client,
        empty: Event,
        user: str,
        source: Json | _Press | PrivateMessage,
    ) -> Event:
        if isinstance(source, PrivateMessage):
            return empty._replace(invitation=source)
        event = empty if user == self.account.user else empty._replace(user=user)
        if isinstance(source, _Press):
            return event._replace(button_data=source.data, handle=str(source.message_id))
        if any(reaction["me"] for reaction in source.get("reactions", ())):
            return empty
        assert client.user is not None
        event = self._parse_message(event, source, str(client.user.id))
        return event._replace(handle=source["id"]) if event.has_content else empty

    def _parse_message(self, event: Event, message: Json, bot_id: str) -> Event:
        user, author = event.user or self.account.user, message["author"]["id"]
        if message["type"] == discord.MessageType.chat_input_command.value:
            chooser = message.get("interaction_metadata", {}).get("user", {}).get("id")
            is_own = (author, chooser) == (bot_id, user)
            return event._replace(text=restore_text(message["content"])) if is_own else event
        if author != user or message["type"] not in _WRITTEN_TYPES:
            return event
        text, files = read_text(message), list_files(message)
        if not (text.strip() or files):
            return event._replace(refusal=UNUSABLE_MESSAGE)
        original = message.get("referenced_message")
        if original and original["author"]["id"] == bot_id:
            replied_text = restore_text(original["content"])
            event = event._replace(replied_text=replied_text, quote=replied_text)
        elif original:
            names = [file.name for file in list_files(original)]
            event = event._replace(quote=format_quote(read_text(original), names))
        is_forwarded = bool(message.get("message_snapshots"))
        return event._replace(text=text, files=files, is_forwarded=is_forwarded)

    async def _open_gateway(self, client: _Client) -> None:
        """Start a session unless one is running. The library resumes one that is interrupted."""
        now_ms = self._clock.monotonic_ms()
        if (self._gateway and not self._gateway.done()) or now_ms < self._next_session_ms:
            return
        gateway = await client.http.request(Route("GET", "/gateway"))
        DiscordWebSocket.DEFAULT_GATEWAY = URL(gateway["url"])
        self._next_session_ms = now_ms + _MIN_SESSION_INTERVAL_MS
        self._gateway = asyncio.create_task(client.connect())
        # Unless its error is retrieved, asyncio logs it. The next `wait` starts another session.
        self._gateway.add_done_callback(lambda task: task.cancelled() or task.exception())

    async def _log_in(self) -> _Client:
        Route.BASE = self.account.url.rstrip("/")  # The library has no option for it.
        if self._client is None or self._client.is_closed():
            client = _Client(self, self._news)
            try:
                await client.login(self.account.token)
                self._client = client
            finally:
                if self._client is not client:
                    await client.close()
        return self._client

    def _run_loop(self) -> None:
        with self._runner:
            self._loop.run_forever()
            if self._client:
                self._runner.run(self._client.close())

    def _call[T](
        self, action: Callable[[_Client], Awaitable[T]], timeout_s: int = 2 * TIMEOUT_S
    ) -> T:
        """Run an action in the event loop, and wait for it."""

        async def run() -> T:
            async with asyncio.timeout(timeout_s):
                return await action(await self._original._log_in())

        try:
            return asyncio.run_coroutine_threadsafe(run(), self._loop).result()
        except discord.LoginFailure:
            raise SendError("Discord does not accept the token", _NEW_TOKEN) from None
        except discord.RateLimited as error:
            wait_ms = round(error.retry_after * 1000)
            raise SendError("the server returned HTTP 429", retry_after_ms=wait_ms) from None
        except discord.HTTPException as error:
            raise _convert_error(error) from None
        except (OSError, aiohttp.ClientError) as error:
            raise SendError(f"the server could not be reached ({type(error).__name__})") from None
        except discord.DiscordException, LookupError, TypeError, ValueError:
            raise SendError("the server at discord.url did not answer like Discord") from None


def _convert_time(time_ms: int) -> int:
    """Return the lowest ID of a Unix time."""
    return max(discord.utils.time_snowflake(datetime.fromtimestamp(time_ms / 1000, UTC)), 0)


def _name_press_offset(user: str) -> str:
    return f"press{user}"


def _route_menu(client: _Client, method: str) -> Route:
    return Route(method, "/applications/{id}/commands", id=client.application_id)


def _is_refused(error: discord.HTTPException) -> bool:
    """Return whether an error concerns the content of a message, and not the chat."""
    statuses = (HTTPStatus.BAD_REQUEST, HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
    is_invalid = error.status in statuses and error.code not in _REMEDIES_BY_CODE
    return is_invalid or error.code in _BLOCKED_CONTENT_CODES


def _convert_error(error: discord.HTTPException, *, is_permanent: bool = False) -> SendError:
    """Describe an error by its numbers, because its text may repeat the request."""
    code = f" (Discord's error {error.code})" if error.code else ""
    remedy = _REMEDIES_BY_CODE.get(error.code) or _REMEDIES.get(error.status, "")
    wait_s = error.response.headers.get("Retry-After", "")
    return SendError(
        f"the server returned HTTP {error.status}{code}",
        "" if is_permanent else remedy,
        retry_after_ms=1000 * int(wait_s) if wait_s.isdecimal() else 0,
        is_permanent=is_permanent,
    )
