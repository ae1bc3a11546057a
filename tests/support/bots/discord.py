"""A local server that follows Discord's descriptions of its HTTP API and its gateway."""

from __future__ import annotations

import json
import math
import re
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Self
from urllib.parse import quote

from aiohttp import web

from peer.channels.wire import BotAccount
from tests.support.bots.phone import Origin, ShownMessage
from tests.support.bots.server import Json, LocalServer, read_body

BOT_ID = "42"
_CHANNELS = {"stranger": "71", "group": "72"}
_EPOCH_MS = 1_420_070_400_000
_SUPPRESS_EMBEDS = 4
_HAS_SNAPSHOT = 1 << 14
_MAX_FILE_BYTES = 20 << 20
_MARKUP = re.compile(
    r"\\(?P<plain>[^\sA-Za-z0-9])|<(?P<link>https?://[^\s>]+)>|(?P<address>https?://[^\s<]+)"
    r"|```\n(?P<pre>.+?)\n```|`(?P<code>[^`]+)`|\*\*(?P<bold>.+?)\*\*|[*_](?P<italic>.+?)[*_]"
    r"|~~(?P<strikethrough>.+?)~~|\|\|(?P<spoiler>.+?)\|\||\[(?P<masked>.+?)\]\(.+?\)"
    r"|<(?P<tag>[@#t].+?)>|^ *(?:-#|#+|>+|-|\d+\.) (?P<block>)",
    re.DOTALL | re.MULTILINE,
)


def _render(markdown: str, styles: list[tuple[str, str]]) -> str:
    """Return roughly what an app shows, and collect the styles."""

    def show(match: re.Match[str]) -> str:
        style = str(match.lastgroup)
        text = match[style]
        if style not in ("plain", "link", "address"):
            text = text if style in ("pre", "code") else _render(text, styles)
            styles.append((style, text))
        return text

    return _MARKUP.sub(show, markdown)


def _build_user(user_id: str, name: str) -> Json:
    unset = dict.fromkeys(("avatar", "global_name", "primary_guild"))
    flags = {"flags": 0, "public_flags": 0, "bot": user_id == BOT_ID}
    return {"id": user_id, "username": name, "discriminator": "0", **flags, **unset}


def _reply(body: Any, status: int = 200) -> web.Response:
    headers = {"Content-Type": "application/json", "Via": "1.1 local"}
    return web.Response(body=json.dumps(body).encode(), status=status, headers=headers)


def _refuse(status: int, code: int) -> web.Response:
    return _reply({"code": code, "message": "Refused"}, status)


class DiscordServer(LocalServer):
    """Discord. A press reaches only a client that is connected to the gateway.

    Attributes:
        session_count: The number of sessions that clients have started at the gateway.
        age_s: Set it to date the next messages back.
        signature: The one with which the URL of an attachment works. Change it to expire them.
        omits_originals: Whether a reply in the history lacks the message that it answers.
        endpoint_url: The URL to which another program has the interactions sent.
        refusal: The HTTP status and the error code with which each message is refused, or None.
    """

    def __init__(self) -> None:
        super().__init__()
        self.account = BotAccount("discord", "", "NDI.made-up.token-of-a-local-bot", "7")
        self.session_count = 0
        self.age_s = 0
        self.signature = "first"
        self.omits_originals = False
        self.endpoint_url: str | None = None
        self.refusal: tuple[int, int] | None = None
        self._bot = _build_user(BOT_ID, "shop_bot")
        self._history: dict[str, Json] = {}
        self._interactions: dict[str, tuple[float, Json]] = {}
        self._sockets: list[web.WebSocketResponse] = []
        self._last_id = self._sequence = 0

    @property
    def has_listener(self) -> bool:
        return bool(self._sockets)

    def type(
        self,
        text: str,
        *,
        reply_to: ShownMessage | None = None,
        files: Mapping[str, bytes] | None = None,
        is_forwarded: bool = False,
        origin: Origin = "owner",
    ) -> None:
        if len(text) > 2000:  # The apps turn a long text into a file.
            text, files = "", {**(files or {}), "message.txt": text.encode()}
        fields = self._build_content(text, files or {})
        if is_forwarded:
            fields = self._build_forward(fields)
        if reply_to:
            original = self._history[str(reply_to.id)]
            reference = {
                "type": 0,
                "channel_id": self._get_channel_id(origin),
                "message_id": original["id"],
            }
            fields |= {"type": 19, "message_reference": reference, "referenced_message": original}
        self._run(self._add_message(self._get_user(origin), fields, origin))

    def add_fields(self, text: str, *, is_forwarded: bool = False, **fields: Any) -> None:
        """Send or forward a message with further fields, such as `embeds`."""
        fields = self._build_content(text, {}) | fields
        fields = self._build_forward(fields) if is_forwarded else fields
        self._run(self._add_message(self._get_user("owner"), fields))

    def store_file(self, name: str, content: bytes) -> str:
        """Return the URL of a new attachment."""
        self.contents.append(content)
        return f"{self.account.url}/attachments/{len(self.contents) - 1}/{quote(name)}?hm=SIGNATURE"

    def _build_forward(self, fields: Json) -> Json:
        reference = {"type": 1, "channel_id": "1", "message_id": "1"}
        snapshot = {"message_snapshots": [{"message": fields}], "message_reference": reference}
        return self._build_content("", {}) | snapshot | {"flags": _HAS_SNAPSHOT}

    def _describe(self, message: Json) -> Json:
        """Return a stored message as a request gets it now."""
        text = json.dumps(message).replace("?hm=SIGNATURE", f"?hm={self._root.signature}")
        omitted = "referenced_message" if self._root.omits_originals else ""
        return {key: value for key, value in json.loads(text).items() if key != omitted}

    def reply_to_last(self, text: str) -> None:
        """Reply to the latest message of anyone, with the owner among the mentioned users."""
        original, owner = [*self._history.values()][-1], self._get_user("owner")
        reference = {
            "type": 0,
            "channel_id": self._get_channel_id("owner"),
            "message_id": original["id"],
        }
        fields = {"type": 19, "message_reference": reference, "referenced_message": original}
        fields |= self._build_content(text, {}) | {"mentions": [owner], "type": 19}
        self._run(self._add_message(owner, fields, "owner"))

    def press_data(self, message: ShownMessage, data: str, *, origin: Origin = "owner") -> None:
        button = {"custom_id": data, "component_type": 2}
        self._run(
            self._interact(origin, type=3, data=button, message=self._history[str(message.id)])
        )

    def choose_command(self, name: str, text: str, *, origin: Origin = "owner") -> None:
        """Use the menu."""
        options = [{"type": 3, "name": "text", "value": text}]
        data = {"id": "1", "type": 1, "name": name, "options": options}
        self._run(self._interact(origin, type=2, data=data))

    def close_gateway(self, code: int) -> None:
        for socket in list(self._sockets):
            self._run(socket.close(code=code))

    def _get_user(self, origin: Origin) -> Json:
        name = self.name if origin == "owner" else origin
        return _build_user("666" if origin == "stranger" else self.account.user, name)

    def _get_channel_id(self, origin: Origin) -> str:
        return _CHANNELS.get(origin, f"{self.account.user}0")

    def _get_channel(self, origin: Origin) -> Json:
        kind = 3 if origin == "group" else 1
        recipients = [self._get_user(origin)]
        return {
            "id": self._get_channel_id(origin),
            "type": kind,
            "flags": 0,
            "recipients": recipients,
        }

    def _create_id(self) -> str:
        now_ms = int((time.time() - self.age_s) * 1000)
        self._root._last_id = max(self._root._last_id + 1, (now_ms - _EPOCH_MS) << 22)
        return str(self._root._last_id)

    def _build_content(self, text: str, files: Mapping[str, bytes]) -> Json:
        attachments = []
        for name, content in files.items():
            urls = dict.fromkeys(("url", "proxy_url"), self.store_file(name, content))
            attachments.append({"id": "1", "filename": name, "size": len(content), **urls})
        empty: Json = {key: [] for key in ("mentions", "mention_roles", "embeds", "components")}
        times = {"timestamp": "2026-01-01T00:00:00+00:00", "edited_timestamp": None}
        return {
            "type": 0,
            "flags": 0,
            "content": text,
            "attachments": attachments,
            **empty,
            **times,
        }

    async def _add_message(self, author: Json, fields: Json, origin: Origin = "owner") -> Json:
        message: Json = fields | dict.fromkeys(("pinned", "mention_everyone", "tts"), False)
        message |= {
            "id": self._create_id(),
            "channel_id": self._get_channel_id(origin),
            "author": author,
        }
        if origin == "owner":
            self._history[message["id"]] = message
        await self._root._publish(
            "MESSAGE_CREATE", message | ({"guild_id": "9"} if origin == "group" else {})
        )
        return message

    async def _interact(self, origin: Origin, **fields: Any) -> None:
        fields |= {"id": self._create_id(), "application_id": BOT_ID, "token": "t", "version": 1}
        fields |= {"user": self._get_user(origin), "channel": self._get_channel(origin)}
        fields |= {
            "context": 2 if origin == "group" else 1,
            "attachment_size_limit": _MAX_FILE_BYTES,
        }
        self._interactions[fields["id"]] = (time.monotonic() + 3, fields)
        if not self._root.endpoint_url:
            await self._root._publish("INTERACTION_CREATE", fields)

    async def _publish(self, event: str, data: Json, *sockets: web.WebSocketResponse) -> None:
        self._sequence += 1
        for socket in sockets or list(self._sockets):
            with suppress(ConnectionError):
                await socket.send_json({"op": 0, "s": self._sequence, "t": event, "d": data})

    async def _serve_gateway(self, request: web.Request) -> web.WebSocketResponse:
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        await socket.send_json({"op": 10, "d": {"heartbeat_interval": 41_250}})
        try:
            async for frame in socket:
                match frame.json():
                    case {"op": 1}:
                        await socket.send_json({"op": 11})
                    case {"op": 2, "d": {"token": self.account.token, "intents": 4096}}:
                        self.session_count += 1
                        ready = {"user": self._bot, "guilds": [], "session_id": "s"}
                        ready["resume_gateway_url"] = str(request.url)
                        self._sockets.append(socket)
                        await self._publish("READY", ready, socket)
                    case {"op": 6, "d": {"token": self.account.token}}:
                        self._sockets.append(socket)
                        await self._publish("RESUMED", {}, socket)
                    case _:
                        await socket.close(code=4004)
        finally:
            self._sockets = [each for each in self._sockets if each is not socket]
        return socket

    async def _respond(self, request: web.Request) -> web.StreamResponse:
        path = request.path.split("/")[1:]
        if path == ["socket"]:
            return await self._serve_gateway(request)
        if path[0] == "attachments":
            is_valid = request.query.get("hm") == self.signature
            return web.Response(body=self.contents[int(path[1])]) if is_valid else _refuse(404, 0)
        fields, files = await read_body(request)
        fields = json.loads(fields["payload_json"]) if "payload_json" in fields else fields
        is_authorized = request.headers.get("Authorization") == f"Bot {self.account.token}"
        if not is_authorized and path[0] != "interactions":
            return _refuse(401, 0)
        self.requests.append((f"{request.method} {request.path}", fields))
        # The ID of a private chat is its user's with one more digit.
        phone = self._find_phone(path[1][:-1]) if path[0] == "channels" else self
        if phone is None:
            return _refuse(404, 10003)
        if phone.is_blocked and path[0] == "channels":
            return _refuse(403, 50007)
        match request.method, *path:
            case "POST", "interactions", number, "t", "callback":
                response = await self._answer(number, fields)
            case "POST", "channels", _, "messages":
                response = await self._limit_rate(phone, fields, files)
            case "PUT", "channels", _, "messages", number, "reactions", emoji, "@me":
                response = phone._react(number, emoji)
            case "POST", "channels", _, "typing":
                phone.typing_count += 1
                response = web.Response(status=204)
            case route:
                body = phone._call(route, fields)
                response = _refuse(404, 0) if body is None else _reply(body)
        return response

    def _react(self, number: str, emoji: str) -> web.Response:
        if number not in self._history:
            return _refuse(404, 10008)
        counts = {"count": 1, "count_details": {"burst": 0, "normal": 1}, "burst_colors": []}
        reaction = counts | {"me": True, "me_burst": False, "emoji": {"id": None, "name": emoji}}
        self._history[number]["reactions"] = [reaction]
        return web.Response(status=204)

    def _call(self, route: tuple[str, ...], fields: Any) -> Any:
        body: Any = None
        match route:
            case "GET", "users", "@me":
                body = self._bot | {"mfa_enabled": False, "locale": "en-US"}
            case "GET", "oauth2", "applications", "@me":
                body = self._describe_application()
            case "GET", "gateway":
                body = {"url": self.account.url.replace("http", "ws") + "/socket"}
            case "POST", "users", "@me", "channels":
                phone = self._find_phone(str(fields["recipient_id"]))
                body = phone and phone._get_channel("owner")
            case "GET", "channels", channel, "messages":
                keys = (key for key, each in self._history.items() if each["channel_id"] == channel)
                later = [key for key in keys if int(key) > int(fields["after"])]
                page = reversed(later[: int(fields["limit"])])
                body = [self._describe(self._history[key]) for key in page]
            case "GET", "channels", _, "messages", number:
                body = self._describe(self._history[number]) if number in self._history else None
            case "PATCH", "channels", _, "messages", number:
                (shown,) = (each for each in self.messages if each.id == int(number))
                shown.buttons = _read_buttons(fields)
                body = self._history[number]
            case method, "applications", "42", "commands":
                if method == "PUT":
                    assert all(0 < len(each["description"]) <= 100 for each in fields)
                    self.commands = {each["name"]: each["description"] for each in fields}
                common: Json = {"id": "1", "application_id": BOT_ID, "version": "1", "type": 1}
                common["default_member_permissions"] = None
                entries = self.commands.items()
                body = [common | {"name": name, "description": text} for name, text in entries]
        return body

    def _describe_application(self) -> Json:
        counts = ("guild", "user_install", "user_authorization")
        return {
            "id": BOT_ID,
            "owner": self._get_user("owner"),
            "flags_new": "0",
            **dict.fromkeys(("name", "description", "verify_key"), "shop"),
            **dict.fromkeys(("icon", "type", "team", "role_connections_verification_url")),
            **dict.fromkeys(("bot_public", "bot_require_code_grant"), False),
            **dict.fromkeys(("flags", "explicit_content_filter"), 0),
            **dict.fromkeys(("redirect_uris", "eligible_oauth2_scopes"), ()),
            "interactions_endpoint_url": self.endpoint_url,
            **{f"approximate_{name}_count": 1 for name in counts},
        }

    async def _answer(self, number: str, fields: Json) -> web.Response:
        deadline_s, interaction = self._interactions.pop(number, (0.0, {}))
        if time.monotonic() > deadline_s:
            return _refuse(404, 10062)
        phone = self._find_phone(interaction["user"]["id"]) or self
        phone.acknowledged_count += 1
        summary: Json = {"id": number, "type": interaction["type"]}
        if fields["type"] == 4:
            origin: Json = {"user": interaction["user"], "authorizing_integration_owners": {}}
            await phone._show(fields["data"], {}, type=20, interaction_metadata=summary | origin)
        return _reply({"interaction": summary})

    async def _limit_rate(self, phone: Self, fields: Json, files: dict[str, bytes]) -> web.Response:
        if wait_s := self._count_message():
            body = {"code": 0, "message": "Too fast", "retry_after": wait_s, "global": False}
            response = _reply(body, 429)
            response.headers["Retry-After"] = str(math.ceil(wait_s))
        else:
            response = await phone._show(fields, files)
        reset_s = max(self._window_end_s - time.monotonic(), 0) + 0.001
        bucket = {"Bucket": "messages", "Limit": self.rate_limit[0], "Remaining": self._remaining}
        bucket |= {"Reset": time.time() + reset_s, "Reset-After": reset_s}
        response.headers.update({f"X-RateLimit-{key}": str(each) for key, each in bucket.items()})
        return response

    async def _show(self, fields: Json, files: dict[str, bytes], **extra: Any) -> web.Response:
        content = (fields.get("content") or "").strip()
        if self._root.refusal:
            return _refuse(*self._root.refusal)
        if len(content) > 2000 or not (content or files) or not _has_valid_buttons(fields):
            return _refuse(400, 50035)
        if any(len(each) > _MAX_FILE_BYTES for each in files.values()):
            return _refuse(413, 40005)
        styles: list[tuple[str, str]] = []
        text = _render(content, styles)
        if "://" in content and not fields.get("flags", 0) & _SUPPRESS_EMBEDS:
            styles.append(("preview", text))
        if "@" in content and fields.get("allowed_mentions", {}).get("parse") != []:
            styles.append(("mention", text))
        message = await self._add_message(self._bot, self._build_content(content, files) | extra)
        shown = ShownMessage(int(message["id"]), text, files, _read_buttons(fields), styles)
        self.messages.append(shown)
        return _reply(message)


def _has_valid_buttons(fields: Json) -> bool:
    rows = [row["components"] for row in fields.get("components", ())]
    buttons = [button for row in rows for button in row]
    return (
        all(len(each) <= 5 for each in (rows, *rows))
        and len({button["custom_id"] for button in buttons}) == len(buttons)
        and all(len(each["label"]) <= 80 and 0 < len(each["custom_id"]) <= 100 for each in buttons)
    )


def _read_buttons(fields: Json) -> dict[str, str]:
    rows = fields.get("components", ())
    return {button["label"]: button["custom_id"] for row in rows for button in row["components"]}
