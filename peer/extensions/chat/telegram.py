"""A Telegram bot through which the user talks to agents and receives notifications.

Only the private chat in the setting `telegram.chat` is accepted. Extensions add commands, and may
take plain text (`ChatHooks.list_commands`). Any message of the user that is not used, such as a
forwarded one, gets a reply that says so. Nothing can be approved here, because that needs a
steward's key.

Telegram keeps a message until a request names a later one, which happens only after the home has
recorded it as used. Only a machine with the bot in its own settings reads it. While that machine is
off, the messages wait at Telegram.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

from peer.bus.mail.mailbox import Mailbox
from peer.extensions.chat import message_commands, operation_commands
from peer.extensions.chat.bots.base import SendError
from peer.extensions.chat.delivery import Channel, end_backoff
from peer.extensions.chat.notifier_exchange import identify_target, is_valid_token
from peer.extensions.chat.state_keys import (
    TELEGRAM_NEXT_UPDATE,
)
from peer.extensions.chat.wire import TelegramBot
from peer.home.clock import sleep_ms
from peer.home.extension_points import list_hooks
from peer.home.http import HttpRequestError, post_json
from peer.home.local_peer import LocalPeer
from peer.home.secrets import mask_secrets
from peer.home.text import format_count
from peer.interfaces.chat import PLAIN_TEXT, ChatCommand, ChatHooks, Notification, quote_text
from soma_protocol.errors import SomaError

CHAT_CHANNEL = "telegram-chat"  # The subject of a problem with reading the chat.
_MAX_MESSAGE_CHARS = 2_000  # Telegram allows 4,096, but counts some characters twice.
# Clients split a text at this many UTF-16 code units, or at a break in the second half of them.
_SPLIT_UNITS = 4_096
_MAX_PART_GAP_S = 5
_PART_WAIT_MS = 2_000
_LONG_POLL_S = 25  # Below the timeout of a request.
_MIN_POLL_INTERVAL_MS = 1_000  # For a server that does not hold a request.
_POLL_RETRY_MS = 5_000
_REMEDY = "check telegram.token and telegram.chat with `peer config show`"
# The command that a reply to the bot stands for. Only a tag at the very start of a message counts,
# because untrusted text may follow it.
_REPLY_TAG = re.compile(r"\[(/answer|/reply) (\w{8}) TEXT\]")
# The commands of this extension, with their help.
_OWN_COMMANDS = {
    "/ask": " AGENT TEXT: Write to an agent; reply to its answer to continue.",
    "/reply": " ID TEXT: Reply to a message.",
}


class _Input(NamedTuple):
    """One update, or several that form a text which Telegram split.

    Attributes:
        first_id: The ID of the first update.
        last_id: The ID of the last update.
        text: The user's text, or "" if there is nothing to handle.
        refusal: The reply to a message of the user that cannot be used.
        date_s: The Unix time of the last part, in seconds.
        last_part_units: The length of the last part, in UTF-16 code units.
        command: The command that the text completes, if it is a reply to the bot.
    """

    first_id: int
    last_id: int
    text: str = ""
    refusal: str = ""
    date_s: int = 0
    last_part_units: int = 0
    command: str = ""

    @property
    def may_continue(self) -> bool:
        """Whether the last part is long enough to have been cut off."""
        return self.last_part_units >= _SPLIT_UNITS // 2


def process_chat(peer: LocalPeer, bot: TelegramBot) -> bool:
    """Handle the user's new messages, and return whether that worked. A failure is a problem."""
    problem = ""
    try:
        for entry in _fetch_whole_inputs(bot, peer.home.state.get(TELEGRAM_NEXT_UPDATE)):
            mark_used = partial(peer.home.state.put, TELEGRAM_NEXT_UPDATE, entry.last_id + 1)
            answer = entry.refusal or (entry.text and _handle_input(peer, bot, entry, mark_used))
            with peer.home.transaction():
                mark_used()
            _send_text(bot, answer)
            if answer:
                end_backoff(peer, identify_target(bot))
    except SendError as error:
        problem = f"cannot use Telegram: {error}"
    now_ms = peer.clock.wall_ms()
    with peer.home.transaction(durable=False):
        if problem:
            peer.home.problems.open_or_update(
                "notification", "warn", problem, _REMEDY, now_ms, CHAT_CHANNEL
            )
        else:
            peer.home.problems.resolve("notification", now_ms, CHAT_CHANNEL)
    return not problem


def wait_for_update(peer: LocalPeer, bot: TelegramBot) -> None:
    """Wait until the bot has a new message, but at most half a minute. It stays at Telegram."""
    earliest_ms = peer.clock.monotonic_ms() + _MIN_POLL_INTERVAL_MS
    offset = peer.home.state.get(TELEGRAM_NEXT_UPDATE)
    try:
        _call_bot_api(bot, "getUpdates", offset=offset, timeout=_LONG_POLL_S)
    except SendError:  # `process_chat` reports a failure that lasts.
        sleep_ms(_POLL_RETRY_MS)
    sleep_ms(max(earliest_ms - peer.clock.monotonic_ms(), 0))


def _identify_message(bot: TelegramBot, entry: _Input) -> str:
    return hashlib.sha256(f"{identify_target(bot)} {entry.first_id}".encode()).hexdigest()[:12]


def _fetch_whole_inputs(bot: TelegramBot, offset: int) -> list[_Input]:
    """Fetch inputs until the last one is complete; the rest of a long text may be on its way."""
    awaited_text = ""
    while True:
        inputs = _fetch_inputs(bot, offset)
        if not inputs or not inputs[-1].may_continue or inputs[-1].text == awaited_text:
            return inputs
        awaited_text = inputs[-1].text
        sleep_ms(_PART_WAIT_MS)


def _fetch_inputs(bot: TelegramBot, offset: int) -> list[_Input]:
    """Fetch updates, and join the parts of each text. Telegram deletes those before `offset`."""
    updates = _call_bot_api(bot, "getUpdates", offset=offset).get("result")
    if not isinstance(updates, list):
        raise SendError("the server at telegram.url did not answer like Telegram")
    inputs: list[_Input] = []
    for update in updates:
        if not isinstance(update, dict) or not isinstance(update.get("update_id"), int):
            continue
        entry = _parse_update(bot, update)
        if inputs and inputs[-1].may_continue and _is_continuation(inputs[-1], entry):
            inputs[-1] = _append_part(inputs[-1], entry)
        else:
            inputs.append(entry)
    return inputs


def _is_continuation(previous: _Input, entry: _Input) -> bool:
    """Return whether an update is the next part of a text, or a stranger's between two parts."""
    if entry.text:
        return entry.date_s - previous.date_s <= _MAX_PART_GAP_S
    return not entry.refusal


def _append_part(previous: _Input, entry: _Input) -> _Input:
    if not entry.text:
        return previous._replace(last_id=entry.last_id)
    # A client that splits at a break drops the break.
    separator = "" if previous.last_part_units >= _SPLIT_UNITS else "\n"
    text = previous.text + separator + entry.text
    return entry._replace(first_id=previous.first_id, text=text, command=previous.command)


def _parse_update(bot: TelegramBot, update: dict[str, Any]) -> _Input:
    """Return the user's text or the reason to refuse it. A stranger's update has neither."""
    entry = _Input(update["update_id"], update["update_id"])
    message = update.get("message") or update.get("edited_message") or {}
    match message:
        case {"chat": {"id": int(chat)}} if str(chat) == bot.chat:
            pass
        case _:
            return entry
    match message:
        case _ if "edited_message" in update:
            return entry._replace(
                refusal="Nothing was done: edits are ignored. Send a new message."
            )
        case {"forward_origin": _}:
            return entry._replace(
                refusal="Nothing was done: forwarded messages are not run. Type the task yourself."
            )
        case {"text": str(text)} if text.strip():
            date_s = message.get("date")
            return entry._replace(
                text=text,
                command=_get_reply_command(message, text),
                date_s=date_s if isinstance(date_s, int) else 0,
                last_part_units=len(text.encode("utf-16-le", "replace")) // 2,
            )
    return entry._replace(refusal="Nothing was done: only text can be used, without attachments.")


def _get_reply_command(message: dict[str, Any], text: str) -> str:
    """Return the command to put before a reply to a question or a message, otherwise ""."""
    match message:
        case {"reply_to_message": {"from": {"is_bot": True}, "text": str(original)}}:
            tag = _REPLY_TAG.match(original)
            commands = {*_OWN_COMMANDS, *_list_added_commands(), *_list_operations()}
            if tag and text.split(maxsplit=1)[0] not in commands:
                return f"{tag[1]} {tag[2]} "
    return ""


def _handle_input(
    peer: LocalPeer, bot: TelegramBot, entry: _Input, mark_used: Callable[[], None]
) -> str:
    """Apply a message and return the reply. `mark_used` joins the transaction that sends mail."""
    text = entry.command + entry.text
    message_id = _identify_message(bot, entry)
    try:
        return _handle_text(peer, text, message_id, mark_used)
    except SomaError as error:
        return str(error)


def _handle_text(peer: LocalPeer, text: str, message_id: str, mark_used: Callable[[], None]) -> str:
    """Run a command, or pass on plain text, and return the reply."""
    match text.split(maxsplit=2):
        case ["/ask", name, question]:
            return message_commands.ask_agent(peer, name, question, mark_used)
        case ["/reply", prefix, reply_text]:
            return message_commands.reply_to_message(peer, prefix, reply_text, mark_used)
    word, *arguments = text.split()
    added = _list_added_commands()
    if not word.startswith("/"):
        if PLAIN_TEXT in added:
            return added[PLAIN_TEXT].run(peer, text, message_id)
        return "Nothing was done: no extension on this machine runs tasks. Use /ask AGENT TEXT."
    if word in added and len(arguments) == len(added[word].arguments):
        return added[word].run(peer, " ".join(arguments), message_id)
    if operation := _list_operations().get(word):
        return operation_commands.run_operation(peer, operation, text, message_id, mark_used)
    return _format_help()


def _list_added_commands() -> dict[str, ChatCommand]:
    return {
        word: command
        for hooks in list_hooks(ChatHooks)
        for word, command in hooks.list_commands().items()
    }


def _list_operations() -> dict[str, operation_commands.ChatOperation]:
    return operation_commands.list_chat_operations(taken={*_OWN_COMMANDS, *_list_added_commands()})


def _format_help() -> str:
    added = _list_added_commands()
    plain = added.pop(PLAIN_TEXT, None)
    return "\n".join(
        [
            *([plain.summary] if plain else []),
            *(command + usage for command, usage in _OWN_COMMANDS.items()),
            *(
                f"{' '.join([word, *each.arguments])}: {each.summary}"
                for word, each in added.items()
            ),
            *operation_commands.describe_operations(_list_operations()),
            "To decide a request, run `peer approve` on one of your machines. A steward's needs"
            " the one that has your steward key.",
        ]
    )


def build_channel(bot: TelegramBot, source: str = "") -> Channel:
    """Return the channel for the bot in the settings of this peer, or of the one named `source`."""
    name = f"Telegram of {source}" if source else "Telegram"
    remedy = f"{_REMEDY} on {source}" if source else _REMEDY
    return Channel(name, identify_target(bot), partial(_send_notification, bot), remedy)


def add_chat_notifications(peer: LocalPeer, common: Sequence[Notification]) -> list[Notification]:
    """Return the notifications for the chat, followed by the unread messages."""
    # Open questions and agents' notes are sent below, as messages that can be replied to.
    notifications = [
        entry for entry in common if not entry.key.startswith(("question:", "agent_message:"))
    ]
    rows = peer.home.messages.list_inbox(include_read=False, limit=1_000)
    for message in Mailbox(peer.home, peer.identity).to_messages(rows):
        # These are already listed as pending actions.
        is_critical = message.details.get("severity") == "critical" and message.trust != "own"
        if message.kind not in ("request", "escalation") and not is_critical:
            body = quote_text(mask_secrets(message.text))
            text = f"Message from {message.sender_label}{body}"
            if count := len(message.attachments):
                command = f"peer message show {message.id[:8]} --save ."
                text += f"\nIt has {format_count(count, 'file')}. On your computer, run: {command}"
            notifications.append(Notification(message.id, text, reply=f"/reply {message.id[:8]}"))
    return notifications


def _send_notification(bot: TelegramBot, notification: Notification) -> None:
    tag = f"[{notification.reply} TEXT] " if notification.reply else ""
    _send_text(bot, tag + notification.text)


def _send_text(bot: TelegramBot, text: str) -> None:
    """Send a text to the chat, split at line breaks into as many messages as necessary."""
    no_preview = {"is_disabled": True}  # Telegram must not fetch links.
    while text := text.strip():
        part = (
            text
            if len(text) <= _MAX_MESSAGE_CHARS
            else text[:_MAX_MESSAGE_CHARS].rsplit("\n", 1)[0]
        )
        _call_bot_api(
            bot, "sendMessage", chat_id=bot.chat, text=part, link_preview_options=no_preview
        )
        text = text[len(part) :]


def _call_bot_api(bot: TelegramBot, method: str, **parameters: Any) -> dict[str, Any]:
    """Call a method of the Bot API. Raise `SendError` if the settings or the request fail."""
    if not re.fullmatch(r"[1-9][0-9]*", bot.chat):  # Groups have negative IDs.
        raise SendError("telegram.chat must be the numeric ID of a private chat")
    token = bot.token
    if not token:
        raise SendError("telegram.token names no variable or readable file with a token")
    if not is_valid_token(token):
        raise SendError("the variable or file in telegram.token must hold only the bot's token")
    try:
        return post_json(f"{bot.url.rstrip('/')}/bot{token}/{method}", parameters, {})
    except HttpRequestError as error:
        raise SendError(str(error)) from error
