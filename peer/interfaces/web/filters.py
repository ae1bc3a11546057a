"""Formatting helpers for the dashboard's templates: times, titles, code and liveness."""

from __future__ import annotations

import re
from datetime import datetime

from markupsafe import Markup, escape

from peer.home.text import format_timestamp, truncate
from peer.interfaces.views.models import Neighbour
from peer.platform.dates import convert_to_local_time

_MAX_TITLE_CHARS = 80
_DAY_S = 86_400
_TIME = r"(?P<time>\d{4}-\d\d-\d\d \d\d:\d\d) UTC"
_SENTENCE_PART = re.compile(f"`(?P<code>[^`]+)`|{_TIME}")
# A quoted time would be followed by a quotation mark.
_DEADLINE = re.compile(f"(?<= until ){_TIME}(?=(, because [a-z ]+)?$)")
# Control characters and bidirectional overrides, which could disguise surrounding text.
_UNSAFE_CHARACTERS = dict.fromkeys(
    (*range(9), *range(11, 32), *range(127, 160), *range(0x202A, 0x202F), *range(0x2066, 0x206A)),
    "\N{REPLACEMENT CHARACTER}",
)


def replace_control_characters(value: object) -> object:
    """Replace control and bidirectional characters in a string; return other values unchanged."""
    return value.translate(_UNSAFE_CHARACTERS) if type(value) is str else value


def format_title(text: str) -> str:
    """Shorten a text to a single line for use as a page title."""
    return truncate(" ".join(text.split()), _MAX_TITLE_CHARS)


def render_sentence(text: str) -> Markup:
    """Escape a text that the terminal shows too, with its commands as code and its times local."""
    return Markup(_SENTENCE_PART.sub(_render_part, str(escape(replace_control_characters(text)))))


def render_quoting_sentence(text: str) -> Markup:
    """Escape a sentence that may quote a call or a rule. Only its own deadline becomes local."""
    return Markup(_DEADLINE.sub(_render_part, str(escape(replace_control_characters(text)))))


def _render_part(part: re.Match[str]) -> str:
    if part.lastgroup == "code":
        return f"<code>{part['code']}</code>"
    try:
        time = _to_local_datetime(f"{part['time']}Z")
    except ValueError:
        return part[0]
    return f'<time datetime="{time.isoformat()}">{time.day} {time:%b %Y, %H:%M}</time>'


def format_zone(now_ms: int) -> str:
    """Name the zone of all times on a page, such as "CET (UTC+01:00)"."""
    now = _to_local_datetime(now_ms)
    return f"{now:%Z} (UTC{now:%:z})" if now.utcoffset() else "UTC"


def render_time(now_ms: int, timestamp: str | int) -> Markup:
    """Render a `<time>` element in local time, such as "07:42", "Thu 21:40" or "16 Dec".

    Args:
        now_ms: The current Unix time. More distant times are shown with less detail.
        timestamp: An ISO 8601 string or a Unix time in milliseconds.
    """
    local_time = _to_local_datetime(timestamp)
    full_text = f"{local_time.day} {local_time:%B %Y, %H:%M}"
    short_text = _format_relative_time(local_time, _to_local_datetime(now_ms))
    return Markup('<time datetime="{}" title="{}">{}</time>').format(
        local_time.isoformat(), full_text, short_text
    )


def _to_local_datetime(timestamp: str | int) -> datetime:
    if isinstance(timestamp, int):
        timestamp = format_timestamp(timestamp)
    return convert_to_local_time(datetime.fromisoformat(timestamp))


def _format_relative_time(local_time: datetime, now: datetime) -> str:
    if local_time.date() == now.date():
        return f"{local_time:%H:%M}"
    if abs((now - local_time).total_seconds()) < 6 * _DAY_S:
        return f"{local_time:%a %H:%M}"
    return f"{local_time.day} {local_time:%b}" + (
        f" {local_time.year}" if local_time.year != now.year else ""
    )


def is_silent(neighbour: Neighbour) -> bool:
    """Return whether a neighbour's heartbeat is so old that it has probably stopped."""
    return neighbour.state in ("dead", "suspect")


def describe_liveness(neighbour: Neighbour, now_ms: int) -> str:
    """Describe a neighbour's liveness in a few words, such as "seen 5 min ago"."""
    if neighbour.left or neighbour.state == "revoked":
        return "left the network" if neighbour.left else "key revoked"
    if neighbour.last_seen_s is None:
        return "never seen"
    if is_silent(neighbour):
        last_seen = _to_local_datetime(now_ms - neighbour.last_seen_s * 1000)
        return f"no heartbeat since {_format_relative_time(last_seen, _to_local_datetime(now_ms))}"
    minutes = neighbour.last_seen_s // 60
    ago = f"{minutes} min ago" if minutes < 120 else f"{minutes // 60} h ago"
    return f"{'late, ' if neighbour.state == 'late' else ''}seen {ago if minutes else 'just now'}"
