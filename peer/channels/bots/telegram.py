"""A client of Telegram's Bot API, with long polling.

Telegram keeps an update for a day, or until a request names a later one. Styles are sent as
entities, so Telegram parses no markup.
"""

from __future__ import annotations

import hashlib
import json
import mimetypes
from collections.abc import Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Any, NamedTuple
from urllib.parse import quote

from peer.channels.bots.base import (
    INVITATION_MESSAGE,
    PAIRING_MESSAGE,
    TIMEOUT_S,
    UNUSABLE_MESSAGE,
    UPLOAD_TIMEOUT_S,
    WAIT_S,
    Bot,
    Button,
    Event,
    IncomingFile,
    MessagePart,
    OutgoingFile,
    PrivateMessage,
    SendError,
    clean_file_name,
    format_quote,
)
from peer.channels.bots.markup import count_units
from peer.channels.bots.telegram_markup import insert_marks
from peer.channels.bots.telegram_rich import RichText
from peer.channels.wire import BotAccount
from peer.home.clock import SystemClock, sleep_ms
from peer.home.http import HttpRequestError, HttpResponse, send_request
from peer.home.text import one_line
from soma_protocol import DAY_MS

Json = dict[str, Any]

# Apps split a text at this many UTF-16 code units, or at a break in the second half of them.
_SPLIT_UNITS = 4_096
_MAX_PART_GAP_S = 5
_PART_WAIT_MS = 2_000
_PAIRING_WAIT_MS = 5_000
_MIN_POLL_INTERVAL_MS = 250  # For a server that does not hold a request.
_POLL_RETRY_MS = 5_000
_MAX_RATE_WAIT_MS = 5_000
_MAX_UPDATES = 100
_MAX_NARROW_LABEL_CHARS = 16
# After a week without updates, their numbers start anew. No update is kept for this long.
_MAX_CURSOR_AGE_DAYS = 3
_DAY_FACTOR = 10**12  # The ID of an invitation has its day before the number of its update.
_UPDATE_KINDS = ("message", "edited_message", "callback_query")
# A message has one file, which may be listed under two of these.
_FILE_KINDS = (
    *("document", "photo", "video", "audio"),
    *("voice", "video_note", "animation", "live_photo"),
)
_SUFFIXES = {"photo": ".jpg", "voice": ".ogg", "voice_note": ".ogg", "video_note": ".mp4"}
_FOREIGN_MARKS = frozenset(("forward_origin", "forward_date", "forward_from", "via_bot"))
_REMEDIES: dict[int, str] = {
    HTTPStatus.UNAUTHORIZED: "get a new token, and run `peer channel add telegram`",
    HTTPStatus.FORBIDDEN: "unblock the bot in Telegram",
    HTTPStatus.CONFLICT: "stop the other program that reads this bot, or use a new bot",
}


class _Content(NamedTuple):
    """The words of a message, without and with the marks of their styles, and its files."""

    text: str
    marked_text: str
    files: tuple[IncomingFile, ...]


class _OpenPart(NamedTuple):
    """A message of which more may follow, and the place of the event that it belongs to."""

    place: int
    message: Json


class TelegramBot(Bot):
    """A bot on Telegram. A cursor holds the number of the next update, and the day of the last.

    Other users' updates can lie between the parts of a text. The cursor then also holds the number
    of the writer's last part, so that neither those updates are lost nor the parts repeated.
    """

    token_help = (
        "In Telegram, open https://t.me/BotFather and send /newbot.\n"
        "After you have named the bot, you get its token."
    )
    max_text_units = 4_096
    max_upload_bytes = 47 << 20  # Below 50 MB.
    max_download_bytes = 20 << 20

    def __init__(self, account: BotAccount) -> None:
        super().__init__(account)
        self._clock = SystemClock()
        self._awaited: dict[str, list[Json]] = {}  # The result of the last wait, by its cursor.

    def send_part(self, part: MessagePart) -> None:
        text, spans = part.content
        fields: Json = {"chat_id": self.account.user}
        if part.buttons:
            fields["reply_markup"] = {"inline_keyboard": _arrange_buttons(part.buttons)}
        if part.file:
            self._call("sendDocument", part.file, caption=text, **fields)
            return
        if spans:
            fields["entities"] = [
                {
                    "type": style,
                    "offset": count_units(text[:start]),
                    "length": count_units(text[start:end]),
                }
                for start, end, style in spans
            ]
        # Through a preview, an agent without a network could make Telegram fetch any address.
        self._call("sendMessage", text=text, link_preview_options={"is_disabled": True}, **fields)

    def wait(self, cursor: str) -> None:
        earliest_ms = self._clock.monotonic_ms() + _MIN_POLL_INTERVAL_MS
        try:
            updates = self._fetch_updates(self._get_offset(cursor), timeout=WAIT_S)
        except SendError as error:
            sleep_ms(min(error.retry_after_ms or _POLL_RETRY_MS, WAIT_S * 1000))
            return
        self._awaited = {cursor: updates}
        if not updates:
            sleep_ms(max(earliest_ms - self._clock.monotonic_ms(), 0))

    def confirm(self, cursor: str, handle: str) -> None:
        self._fetch_updates(self._get_offset(cursor), limit=1)

    def acknowledge(self, press: Event, *, remove_buttons: bool = True) -> None:
        message_id, _, query_id = press.handle.partition(" ")
        with suppress(SendError):
            self._call("answerCallbackQuery", callback_query_id=query_id)
        if remove_buttons:
            with suppress(SendError):
                self._call(
                    "editMessageReplyMarkup",
                    chat_id=self.account.user,
                    message_id=int(message_id),
                    reply_markup={"inline_keyboard": []},
                )

    def show_typing(self) -> None:
        with suppress(SendError):
            self._request("sendChatAction", {"chat_id": self.account.user, "action": "typing"})

    def start_pairing(self, code: str) -> str:
        name = _get_text(self._call("getMe"), "username")
        if _get(self._call("getWebhookInfo"), "url"):
            raise SendError("another program gets this bot's messages by webhook", "use a new bot")
        return _format_instructions(name, code)

    def describe_invitation(self, code: str) -> str:
        return _format_instructions(_get_text(self._call("getMe"), "username"), code)

    def list_private_messages(self) -> list[PrivateMessage]:
        updates = self._fetch_updates(0)  # This deletes nothing, since the pairing may be given up.
        if len(updates) >= _MAX_UPDATES:
            updates += self._fetch_updates(updates[-1]["update_id"] + 1)
        messages = []
        for update in updates:
            message = update.get("message", {})
            if (user := _get_private_user(message)) and _FOREIGN_MARKS.isdisjoint(message):
                name, text = _get_text(message, "from", "first_name"), _get_typed_text(message)
                messages.append(PrivateMessage(str(update["update_id"]), user, name, text))
        return messages

    def close(self) -> None:
        self._awaited.clear()

    def _locate_file(self, file: IncomingFile) -> str:
        path = _get_text(self._call("getFile", file_id=file.handle), "file_path")
        return path and f"{self.account.url.rstrip('/')}/file/bot{self.account.token}/{quote(path)}"

    def _read_menu(self) -> dict[str, str]:
        entries = self._call("getMyCommands")
        if not isinstance(entries, list):
            return {}
        return {_get_text(each, "command"): _get_text(each, "description") for each in entries}

    def _write_menu(self, menu: Mapping[str, str]) -> None:
        entries = [{"command": name, "description": text} for name, text in menu.items()]
        self._call("setMyCommands", commands=entries)

    def _get_offset(self, cursor: str) -> int:
        first = (int(self.account.start or -1) + 1, self.account.paired_at // DAY_MS)
        offset, day = self._parse_cursor(cursor) or first
        return offset if self._is_recent(day) else 0

    def _is_recent(self, day: int) -> bool:
        """Return whether the number of an update of that day can be compared with today's."""
        return self._clock.wall_ms() // DAY_MS - day <= _MAX_CURSOR_AGE_DAYS

    def _fetch_updates(self, offset: int, **fields: Any) -> list[Json]:
        updates = self._call("getUpdates", offset=offset, allowed_updates=_UPDATE_KINDS, **fields)
        if not isinstance(updates, list):
            raise SendError("the server at telegram.url did not answer like Telegram")
        return [update for update in updates if isinstance(_get(update, "update_id"), int)]

    def _fetch_events(self, cursor: str) -> list[Event]:
        offset = self._get_offset(cursor)
        last_numbers = self._parse_offsets(cursor) if offset else {}
        updates = self._awaited.pop(cursor, None) or self._fetch_updates(offset)
        events, open_parts = self._join_updates(updates, last_numbers)
        if any(PAIRING_MESSAGE.fullmatch(event.text) for event in events if not event.user):
            sleep_ms(_PAIRING_WAIT_MS)  # The next request would take the code from its machine.
        awaited_parts = None
        while open_parts and open_parts != awaited_parts:
            awaited_parts = open_parts
            sleep_ms(_PART_WAIT_MS)
            events, open_parts = self._join_updates(self._fetch_updates(offset), last_numbers)
            if self.account.user not in open_parts and any(
                event.has_content and not (event.user or event.invitation) for event in events
            ):
                break  # A person who keeps sending parts must not hold back the owner's "stop".
        return events

    def _join_updates(
        self, updates: list[Json], last_numbers: Mapping[str, int]
    ) -> tuple[list[Event], dict[str, _OpenPart]]:
        """Join each user's split texts and albums, at the place of their first part.

        Args:
            updates: The updates, oldest first.
            last_numbers: For each user, the number of the last part in an earlier event.

        Returns:
            An event for each update, and each user's last message if more of it may follow.
        """
        events: list[Event] = []
        open_parts: dict[str, _OpenPart] = {}
        last_parts: dict[int, dict[str, int]] = {}  # More of those, by an event's place.
        for update in updates:
            number, user = update["update_id"], _get_sender(update)
            event = empty = Event(self.identify_event(number), "")
            if user and number > last_numbers.get(user, -1):
                event = self._parse_update(empty, update, user)
            if event.has_content:
                place, message = len(events), update.get("message", {})
                may_continue = (event.text or event.files) and _may_continue(message)
                previous = open_parts.pop(user, None)
                if previous and _is_continuation(previous.message, message):
                    place = previous.place
                    events[place] = _join_parts(events[place], previous.message, event)
                    event, last_parts[place] = empty, {user: number}
                if may_continue:
                    open_parts[user] = _OpenPart(place, message)
            events.append(event)
        day = self._clock.wall_ms() // DAY_MS
        for place, update in enumerate(updates):
            number, offsets = update["update_id"], {**last_numbers, **last_parts.get(place, {})}
            last_numbers = {user: last for user, last in offsets.items() if last > number}
            cursor = self._build_event(number, (number + 1, day), last_numbers).cursor
            events[place] = events[place]._replace(cursor=cursor)
        return events, open_parts

    def _parse_update(self, event: Event, update: Json, user: str) -> Event:
        if user == self.account.user:
            return _parse_content(event, update)
        if user in self.people:
            day, start = divmod(int(self.people[user]), _DAY_FACTOR)
            if update["update_id"] <= start and self._is_recent(day):
                return event
            parsed = _parse_content(event, update)
            return parsed._replace(user=user) if parsed.has_content else event
        message = update.get("message", {})
        text = _get_typed_text(message).strip()
        if not (INVITATION_MESSAGE.fullmatch(text) and _FOREIGN_MARKS.isdisjoint(message)):
            return event
        number = self._clock.wall_ms() // DAY_MS * _DAY_FACTOR + update["update_id"]
        name = _get_text(message, "from", "first_name")
        return event._replace(invitation=PrivateMessage(str(number), user, name, text))

    def _call(self, method: str, file: OutgoingFile | None = None, **fields: Any) -> Any:
        """Return the result of a method, after waiting out short rate limits."""
        waited_ms = 0
        while True:
            try:
                return self._request(method, fields, file)
            except SendError as error:
                waited_ms += error.retry_after_ms
                if not error.retry_after_ms or waited_ms > _MAX_RATE_WAIT_MS:
                    raise
                sleep_ms(error.retry_after_ms)

    def _request(self, method: str, fields: Json, file: OutgoingFile | None = None) -> Any:
        url = f"{self.account.url.rstrip('/')}/bot{self.account.token}/{method}"
        try:
            if file:
                response = send_request(url, *_encode_form(fields, file), UPLOAD_TIMEOUT_S)
            else:
                response = send_request(url, fields, {}, TIMEOUT_S)
        except HttpRequestError as error:
            raise SendError(str(error)) from None
        body = None
        with suppress(ValueError):
            body = json.loads(response.text)
        if response.status >= HTTPStatus.MULTIPLE_CHOICES or _get(body, "ok") is False:
            raise self._build_error(response, body)
        return _get(body, "result")

    def _build_error(self, response: HttpResponse, body: object) -> SendError:
        status = _get_number(body, "error_code") or response.status
        reason = _get_text(body, "description").replace(self.account.token, "TOKEN")
        reason = one_line(response.redact(reason), 200)
        is_refused = status in (HTTPStatus.BAD_REQUEST, HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
        return SendError(
            f"the server returned HTTP {status}" + (f" ({reason})" if reason else ""),
            _REMEDIES.get(status, ""),
            retry_after_ms=1000 * _get_number(body, "parameters", "retry_after"),
            # A wrong `telegram.chat` has no code of its own.
            is_permanent=is_refused and "chat not found" not in reason,
        )


def _format_instructions(bot_name: str, code: str) -> str:
    return (
        f"Open this link, and press Start:\n  https://t.me/{bot_name}?start={code}\n"
        f"Or send this code to @{bot_name}:\n  {code}"
    )


def _arrange_buttons(buttons: Sequence[Button]) -> list[list[Json]]:
    """Return rows that a phone can show without shortening their labels."""
    is_narrow = all(len(button.label) <= _MAX_NARROW_LABEL_CHARS for button in buttons)
    keys = [{"text": label, "callback_data": data} for label, data in buttons]
    width = 2 if is_narrow else 1
    return [keys[start : start + width] for start in range(0, len(keys), width)]


def _get(value: object, *path: str) -> object:
    for key in path:
        value = value.get(key) if isinstance(value, dict) else None
    return value


def _get_text(value: object, *path: str) -> str:
    text = _get(value, *path)
    return text.encode(errors="replace").decode() if isinstance(text, str) else ""


def _get_number(value: object, *path: str) -> int:
    number = _get(value, *path)
    return max(number, 0) if isinstance(number, int) else 0


def _get_private_user(message: object) -> str:
    """Return the ID of the user who wrote a message in their own private chat, or else ""."""
    chat = _get_number(message, "chat", "id")  # Only a private chat has a positive ID.
    is_private = chat and _get(message, "chat", "type") in ("private", None)
    return str(chat) if is_private and _get(message, "from", "id") in (chat, None) else ""


def _get_sender(update: Json) -> str:
    """Return the ID of the user who wrote, edited or pressed in a private chat, or else ""."""
    match update:
        case {"message": message} | {"edited_message": message}:
            return _get_private_user(message)
        case {"callback_query": {"from": sender, "message": {"chat": chat}}}:
            return _get_private_user({"from": sender, "chat": chat})
    return ""


def _parse_content(event: Event, update: Json) -> Event:
    match update:
        case {"message": message}:
            return _parse_message(event, message)
        case {"edited_message": message} if "location" not in message:
            return event._replace(
                refusal="Nothing was done: edits are ignored. Send a new message."
            )
        case {"callback_query": query}:
            handle = f"{_get_number(query, 'message', 'message_id')} {query.get('id')}"
            return event._replace(button_data=_get_text(query, "data"), handle=handle)
    return event


def _parse_message(event: Event, message: Json) -> Event:
    text, marked_text, files = _read_content(message)
    if not (text.strip() or files):
        return event if "pinned_message" in message else event._replace(refusal=UNUSABLE_MESSAGE)
    original = message.get("reply_to_message", {})
    if _get(original, "from", "is_bot") is True and _FOREIGN_MARKS.isdisjoint(original):
        replied_text = _read_content(original).text
        event = event._replace(replied_text=replied_text, quote=replied_text)
    else:
        source = _read_content(original or message.get("external_reply"))
        # A formatted message names its files in their places.
        names = [file.name for file in source.files if not _get(original, "rich_message")]
        event = event._replace(quote=format_quote(source.marked_text, names))
    passage = _read_content(message.get("quote")).marked_text or event.quote
    event = event._replace(marked_text=marked_text, quote=passage)
    is_forwarded = not _FOREIGN_MARKS.isdisjoint(message)
    return event._replace(text=text, files=files, is_forwarded=is_forwarded)


def _read_content(message: object) -> _Content:
    """Return all that the user sees of a message or of a quoted passage."""
    text = _get_text(message, "text") or _get_text(message, "caption")
    marked = insert_marks(text, _get(message, "entities") or _get(message, "caption_entities"))
    number = _get_number(message, "message_id")
    candidates = (_read_file(kind, _get(message, kind), str(number)) for kind in _FILE_KINDS)
    files = {file.handle: file for file in [*filter(None, candidates)][:1]}

    def name_file(kind: str, entry: object) -> str:
        file = _read_file(kind, entry, f"{number}-{len(files) + 1}")
        return files.setdefault(file.handle, file).name if file else ""

    plain, styled = (RichText(name_file, has_marks=each) for each in (False, True))
    with suppress(RecursionError):  # Telegram allows far fewer levels.
        if tree := _get(message, "rich_message") or _get(message, "rich_texts"):
            text, marked = plain.write(tree, "\n"), styled.write(tree, "\n")
        # The address of a preview or of a button need not be in the text.
        preview = _get_text(message, "link_preview_options", "url")
        rows = _get(message, "reply_markup", "inline_keyboard")
        extras = [preview if preview not in marked else "", *_list_links(styled, rows)]
        marked = "\n".join(filter(None, [marked, *extras]))
    return _Content(text, marked, tuple(files.values()))


def _get_typed_text(message: Json) -> str:
    """Return the text of a message without files. A pasted code may arrive as a formatted one."""
    text, _, files = _read_content(message)
    return "" if files else text


def _list_links(writer: RichText, rows: object) -> list[str]:
    buttons = [
        button
        for row in (rows if isinstance(rows, list) else ())
        for button in (row if isinstance(row, list) else ())
    ]
    return [writer.write(button) for button in buttons if _get_text(button, "url")]


def _read_file(kind: str, entry: object, number: str) -> IncomingFile | None:
    if isinstance(entry, list):  # The sizes of a photo.
        entry = max(reversed(entry), key=lambda size: _get_number(size, "width"), default=None)
    if not (handle := _get_text(entry, "file_id")):
        return None
    suffix = _SUFFIXES.get(kind) or mimetypes.guess_extension(_get_text(entry, "mime_type")) or ""
    name = clean_file_name(_get_text(entry, "file_name") or f"{kind}-{number}{suffix}")
    return IncomingFile(name, _get_number(entry, "file_size"), handle)


def _may_continue(message: Json) -> bool:
    is_long = count_units(_get_text(message, "text")) >= _SPLIT_UNITS // 2
    return is_long or "media_group_id" in message


def _is_continuation(previous: Json, message: Json) -> bool:
    if _FOREIGN_MARKS.isdisjoint(previous) != _FOREIGN_MARKS.isdisjoint(message):
        return False
    if "media_group_id" in previous:
        return bool(previous["media_group_id"] == message.get("media_group_id"))
    gap_s = _get_number(message, "date") - _get_number(previous, "date")
    return "text" in message and gap_s <= _MAX_PART_GAP_S


def _join_parts(first: Event, previous: Json, part: Event) -> Event:
    # An app that splits at a break drops the break.
    is_full = count_units(_get_text(previous, "text")) >= _SPLIT_UNITS
    join = ("" if is_full else "\n").join
    return first._replace(
        text=join(filter(None, [first.text, part.text])),
        marked_text=join(filter(None, [first.marked_text, part.marked_text])),
        files=(*first.files, *part.files),
    )


def _encode_form(fields: Json, file: OutgoingFile) -> tuple[bytes, dict[str, str]]:
    """Return the body and the headers of an upload (RFC 7578). The file's name must be clean."""
    parts = {}
    for name, value in fields.items():
        text = value if isinstance(value, str) else json.dumps(value)
        parts[f'name="{name}"'] = text.encode(errors="replace")
    parts[f'name="document"; filename="{file.name}"'] = file.content
    boundary = hashlib.sha256(b"".join(parts.values())).hexdigest()  # No part can contain it.
    lines = []
    for names, content in parts.items():
        lines += [f"--{boundary}\r\nContent-Disposition: form-data; {names}\r\n".encode(), content]
    body = b"\r\n".join([*lines, f"--{boundary}--\r\n".encode()])
    return body, {"Content-Type": f"multipart/form-data; boundary={boundary}"}
