"""Send notifications to bots, and to the Apprise services and webhooks in `notify.urls`.

The URLs contain credentials. A target is therefore named by its position and scheme, and nothing
that Apprise logs or raises is passed on, except an HTTP status code.
"""

from __future__ import annotations

import base64
import logging
import re
from collections.abc import Mapping
from contextlib import ExitStack
from functools import cache, partial
from http import HTTPStatus
from typing import Any
from urllib.parse import unquote_to_bytes, urlsplit

from peer.channels.bots.accounts import list_accounts, open_bot
from peer.channels.bots.base import SendError
from peer.channels.delivery import Channel, Request, suggest_reading
from peer.channels.election import drop_superseded, list_shared_accounts
from peer.channels.formatting import format_notification
from peer.channels.notification import Notification
from peer.channels.notifier_exchange import identify_person, identify_target, load_states
from peer.channels.wire import BotAccount, NotifierState
from peer.home.config.channel_settings import NOTIFY
from peer.home.config.settings import Settings
from peer.home.http import HttpRequestError, send_request
from peer.home.local_peer import LocalPeer
from peer.home.safe_call import call_safely
from peer.home.text import format_count, one_line
from peer.trust.people import list_joined
from soma_protocol.records import replace

TIMEOUT_S = 15
_MAX_PARTS = 10  # Of one notification, for a service that limits the length of a text.
# Services disagree on how to escape markup, so its characters are replaced with look-alikes.
_LOOK_ALIKES = str.maketrans("@<>[]*#`", "＠‹›［］∗＃'")
_MARKUP_SEQUENCES = (
    (re.compile(r"(?<! )~|~(?!/)"), "∼"),  # Strikethrough, but not a path in a command.
    (re.compile(r"(?<![^\W_])_|_(?![^\W_])"), "＿"),  # Emphasis, but not snake_case.
    (re.compile(r"\|(?=\|)"), "¦"),  # Discord's spoilers.
    (re.compile(r"&(?=\w+;)"), "＆"),  # HTML entities.
    # A service fetches links for previews, which would let a sandboxed agent reach any host.
    (re.compile(r"://"), ":∕∕"),
    (re.compile(r"(?<=www)\.", re.IGNORECASE), "․"),
)


def list_channels(peer: LocalPeer, stack: ExitStack) -> list[Channel]:
    """Return a channel for each target of the user's machines. `stack` closes their connections."""
    states = {peer.short_name(address): state for address, state in load_states(peer).items()}
    return build_channels(peer.name, peer.settings, states, stack)


def build_channels(
    machine: str, settings: Settings, states: Mapping[str, NotifierState], stack: ExitStack
) -> list[Channel]:
    """Return the channels of a machine's settings, and of the others' states by machine name."""
    channels = _list_url_channels(machine, settings[NOTIFY].urls)
    sources = dict.fromkeys(list_accounts(settings), "")
    for source, state in states.items():
        if source != machine:
            channels += _list_url_channels(machine, " ".join(state.urls), source)
            for account in state.bots:
                sources.setdefault(account, source)
    channels += [_build_bot_channel(bot, sources[bot], stack) for bot in drop_superseded(sources)]
    distinct: dict[str, Channel] = {}
    for channel in channels:
        distinct.setdefault(channel.state_key, channel)
    return [*distinct.values()]


def list_person_channels(peer: LocalPeer, stack: ExitStack) -> list[Channel]:
    """Return a channel for each invited person, through the latest bot of their service."""
    own = list_accounts(peer.settings)
    accounts = [*(account for _, account in list_shared_accounts(peer)), *own]
    bots = {each.service: each for each in sorted(accounts, key=lambda bot: bot.paired_at)}
    channels = []
    for person in list_joined(peer):
        if person.service and (bot := bots.get(person.service)):
            channel = _build_bot_channel(replace(bot, user=person.user), "", stack)
            channels.append(
                channel._replace(
                    name=f"{person.name} on {bot.label}",
                    state_key=identify_person(person),
                    remedy=f"have them unblock the bot, or run `peer channel remove {person.name}`",
                    is_own=bot in own,
                    person=person.name,
                    bot_key=identify_target(bot),
                )
            )
    return channels


def _build_bot_channel(account: BotAccount, source: str, stack: ExitStack) -> Channel:
    connect = cache(lambda: stack.enter_context(open_bot(account)))

    def prepare(notification: Notification) -> list[Request]:
        bot = connect()
        return [partial(bot.send_part, part) for part in format_notification(bot, notification)]

    suffix = f" of {source}" if source else ""
    remedy = f"check {account.service}.token{suffix} with `peer config show`"
    name = account.label + suffix
    return Channel(name, identify_target(account), prepare, remedy, not source, account.service)


def _list_url_channels(machine: str, urls: str, source: str = "") -> list[Channel]:
    """Return a channel for each distinct URL in the `notify.urls` of this peer, or of `source`."""
    suffix = f" of {source}" if source else ""
    test = f"peer config test-notification --as {machine}"
    return [
        Channel(
            name=name + suffix,
            state_key=identify_target(url),
            prepare=partial(_prepare_requests, machine, url),
            is_own=not source,
            remedy=f"check notify.urls{suffix}, then run `{test}`",
        )
        for url, name in name_targets(urls).items()
    ]


def name_targets(urls: str) -> dict[str, str]:
    """Map each of the space-separated URLs to a name that is safe to show."""
    names: dict[str, str] = {}
    for position, url in enumerate(urls.split(), 1):
        scheme = re.match(r"([a-z0-9]{1,20})://", url)
        names.setdefault(url, f"target {position}" + (f" ({scheme[1]})" if scheme else ""))
    return names


def neutralize_markup(text: str) -> str:
    """Return text in which no service finds a mention, formatting or a link with a scheme."""
    text = text.translate(_LOOK_ALIKES)
    for pattern, replacement in _MARKUP_SEQUENCES:
        text = pattern.sub(replacement, text)
    return text


def load_target(url: str) -> Any:
    """Return an `Apprise` object for one URL, or None for a plain webhook. Nothing is sent.

    Raises:
        SendError: Apprise does not accept the URL.
    """
    import apprise

    logger = logging.getLogger("apprise")
    logger.propagate = False
    logger.handlers = [logging.NullHandler()]
    target = apprise.Apprise()
    # A list keeps Apprise from splitting the URL at commas. A plugin's error may quote the URL.
    is_valid = call_safely(target.add, [url])
    if isinstance(is_valid, Exception) or not is_valid:
        if re.match(r"https?://[^/]", url):
            return None
        raise SendError("Apprise does not accept the URL")
    return target


def _prepare_requests(machine: str, url: str, notification: Notification) -> list[Request]:
    text, advice = notification.text, suggest_reading(machine, notification)
    if notification.actions:
        text += f"\n{notification.action_text}"
    if files := notification.files:
        names = one_line(", ".join(file.name for file in files), 200)
        text += f"\n{format_count(len(files), 'file')} cannot be sent here: {names}"
        text += f"\n→ {advice} --save ."
    text = neutralize_markup(text)
    target = load_target(url)
    if target is None:
        return [partial(_post_to_webhook, url, text)]
    title = f"peer {machine}"
    parts = _split_text(text, max(target[0].body_maxlen - len(title) - 2, 20))
    if len(parts) > _MAX_PARTS:
        parts[_MAX_PARTS - 1 :] = [f"The rest is too long to send here.\n→ {advice}"]
    return [partial(_send_with_apprise, target, title, part) for part in parts]


def _split_text(text: str, max_chars: int) -> list[str]:
    """Split at line breaks or spaces. The rest of a line may be untrusted, and so is quoted."""
    parts = []
    while len(text) > max_chars:
        ends = (text.rfind(separator, max_chars // 2, max_chars) for separator in "\n ")
        end = next((end for end in ends if end > 0), max_chars)
        parts.append(text[:end])
        text = text[end + 1 :] if text[end] == "\n" else "| " + text[end:].removeprefix(" ")
    return [*parts, text]


def _build_status_error(status: int, retry_after: str = "") -> SendError:
    is_busy = status in (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)
    is_delay = re.fullmatch(r"[0-9]{1,9}(\.[0-9]+)?", retry_after)
    return SendError(
        f"the server returned HTTP {status}",
        retry_after_ms=round(float(retry_after) * 1000) if is_delay else 0,
        is_permanent=status in range(400, 500) and not is_busy,
    )


def _send_with_apprise(target: Any, title: str, body: str) -> None:
    result = call_safely(target.notify, body, title, body_format="text", timeout=TIMEOUT_S)
    if isinstance(result, Exception):  # A plugin's error may quote the URL.
        raise SendError(f"Apprise failed with {type(result).__name__}")
    if result:
        return
    log = " ".join(entry.message for entry in result.logs())
    if status := re.search(r"\berror=([45]\d\d)\b", log):
        raise _build_status_error(int(status[1]))
    raise SendError("the server could not be reached or refused the notification")


def _post_to_webhook(url: str, text: str) -> None:
    """Post a text as JSON. A user name and password in the URL are sent as HTTP Basic."""
    try:
        parts = urlsplit(url)
    except ValueError:
        raise SendError("the URL is invalid") from None
    login, _, host = parts.netloc.rpartition("@")
    credentials = base64.b64encode(unquote_to_bytes(login if ":" in login else f"{login}:"))
    headers = {"Authorization": f"Basic {credentials.decode()}"} if login else {}
    bare_url = parts._replace(netloc=host).geturl()
    try:
        response = send_request(bare_url, {"text": text}, headers, TIMEOUT_S)
    except HttpRequestError as error:
        raise SendError(str(error)) from None
    if response.status >= HTTPStatus.MULTIPLE_CHOICES:
        raise _build_status_error(response.status, response.header("Retry-After"))
