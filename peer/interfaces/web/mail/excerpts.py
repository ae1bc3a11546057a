"""Fit the texts of a page into a budget of bytes. A text that is cut has a link to all of it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from markupsafe import Markup, escape

from peer.bus.mail.message import Message
from peer.interfaces.web.filters import replace_control_characters

MAX_MESSAGES = 20  # On one page of a thread or a chat.
_MIN_MESSAGE_BYTES = 1_000
_ATTACHMENT_BYTES = 150  # The markup of a link, without the file's name.


class Excerpt(NamedTuple):
    """The `html` of a text, or if it `is_cut`, of a part of it."""

    html: Markup
    is_cut: bool


class ShownMessage(NamedTuple):
    """A message with the part of its text and of its `action_lines` that a page has room for."""

    message: Message
    excerpt: Excerpt
    action_count: int


def render_plain(text: str) -> Markup:
    """Return the HTML of an unformatted text."""
    return escape(replace_control_characters(text))


def fit_text(
    text: str, render: Callable[[str], Markup], max_bytes: int, *, keeps_end: bool = False
) -> Excerpt:
    """Render a text, or else a start or an end of it whose HTML has at most `max_bytes`."""
    html, length = render(text), len(text)
    while (size := len(html.encode())) > max_bytes and length:
        length = int(0.9 * length * max_bytes / size)
        html = render("…" + text[len(text) - length :] if keeps_end else text[:length] + "…")
    return Excerpt(html, length < len(text))


def fit_messages(
    messages: Sequence[Message],
    choose_renderer: Callable[[Message], Callable[[str], Markup]],
    max_bytes: int,
) -> list[ShownMessage]:
    """Fit messages, given oldest first, into about `max_bytes`. The newest get the most room."""
    spare = max_bytes - _MIN_MESSAGE_BYTES * len(messages)
    for file in (file for message in messages for file in message.attachments):
        spare -= _ATTACHMENT_BYTES + 4 * len(file["name"].encode())
    shown = []
    for message in reversed(messages):
        share = _MIN_MESSAGE_BYTES + max(spare, 0) * 4 // 5
        used = action_count = 0
        for line in message.action_lines:
            size = len(render_plain(line).encode()) + len('<li data-outcome="refused"></li>')
            if used + size > share - _MIN_MESSAGE_BYTES // 4:
                break
            used, action_count = used + size, action_count + 1
        excerpt = fit_text(message.text, choose_renderer(message), share - used)
        spare -= used + len(excerpt.html.encode()) - _MIN_MESSAGE_BYTES
        shown.append(ShownMessage(message, excerpt, action_count))
    return shown[::-1]


def serve_text(text: str) -> tuple[bytes, str]:
    """Return the content and the media type of a whole text, for a `FileHandler`."""
    return str(replace_control_characters(text)).encode(), "text/plain"
