"""Send notifications to the Apprise services and webhooks in the setting `notify.urls`.

The URLs contain credentials. A target is therefore named by its position and scheme, and nothing
that Apprise logs or raises is passed on, except an HTTP status code.
"""

from __future__ import annotations

import base64
import logging
import re
from functools import partial
from http import HTTPStatus
from typing import Any
from urllib.parse import unquote_to_bytes, urlsplit

from peer.extensions.chat.bots.base import SendError
from peer.extensions.chat.delivery import Channel
from peer.extensions.chat.notifier_exchange import identify_target
from peer.home.http import HttpRequestError, send_request
from peer.home.local_peer import LocalPeer
from peer.home.safe_call import call_safely
from peer.home.text import truncate
from peer.interfaces.chat import Notification

TIMEOUT_S = 15
# Services disagree on how to escape markup, so its characters are replaced with look-alikes.
_LOOK_ALIKES = str.maketrans("@<>[]*~#`", "＠‹›［］∗∼＃'")
_MARKUP_SEQUENCES = (
    (re.compile(r"(?<![^\W_])_|_(?![^\W_])"), "＿"),  # Emphasis, but not snake_case.
    (re.compile(r"\|(?=\|)"), "¦"),  # Discord's spoilers.
    (re.compile(r"&(?=\w+;)"), "＆"),  # HTML entities.
    # A service fetches links for previews, which would let a sandboxed agent reach any host.
    (re.compile(r"://"), ":∕∕"),
    (re.compile(r"(?<=www)\.", re.IGNORECASE), "․"),
)


def list_url_channels(peer: LocalPeer, urls: str, source: str = "") -> list[Channel]:
    """Return a channel for each distinct URL in the `notify.urls` of this peer, or of `source`."""
    suffix = f" of {source}" if source else ""
    test = f"peer config test-notification --as {peer.name}"
    return [
        Channel(
            name=name + suffix,
            state_key=identify_target(url),
            send=partial(_send_to_url, url, f"peer {peer.name}"),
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


def _send_to_url(url: str, title: str, notification: Notification) -> None:
    target = load_target(url)
    if target is None:
        _post_to_webhook(url, neutralize_markup(notification.text))
        return
    # A service rejects a longer text at every retry, which would block all later notifications.
    max_chars = max(target[0].body_maxlen - len(title) - 2, 20)
    body = truncate(neutralize_markup(notification.text), max_chars)
    result = call_safely(target.notify, body, title, body_format="text", timeout=TIMEOUT_S)
    if isinstance(result, Exception):  # A plugin's error may quote the URL.
        raise SendError(f"Apprise failed with {type(result).__name__}")
    if result:
        return
    log = " ".join(entry.message for entry in result.logs())
    if status := re.search(r"\berror=([45]\d\d)\b", log):
        raise SendError(f"the service returned HTTP {status[1]}")
    raise SendError("the service could not be reached or refused the notification")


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
        status = send_request(bare_url, {"text": text}, headers, TIMEOUT_S).status
    except HttpRequestError as error:
        raise SendError(str(error)) from None
    if status >= HTTPStatus.MULTIPLE_CHOICES:
        raise SendError(f"the service returned HTTP {status}")
