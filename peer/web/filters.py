"""Small things in words: when something was, how many there are, how a peer is."""

from __future__ import annotations

import re
from datetime import UTC, datetime

from markupsafe import Markup, escape

from peer.core.text import truncate
from peer.views.models import Neighbour

_MAX_TITLE_CHARS = 80
_DAY_S = 86_400
# What turns the text around it, or cannot be seen; another character stands for each.
_UNSAFE_CHARACTERS = dict.fromkeys(
    (*range(9), *range(11, 32), *range(127, 160), *range(0x202A, 0x202F), *range(0x2066, 0x206A)),
    "\N{REPLACEMENT CHARACTER}",
)


def replace_control_characters(value: object) -> object:
    """A text without characters that would change how others around it read."""
    return value.translate(_UNSAFE_CHARACTERS) if type(value) is str else value


def format_title(text: str) -> str:
    """The beginning of a text, for a title."""
    return truncate(" ".join(text.split()), _MAX_TITLE_CHARS)


def format_count(count: int, noun: str) -> str:
    """`1 thing`, `1,204 things`."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def format_attention_count(count: int) -> str:
    """That so many things wait; nothing where none does."""
    return (
        f"{format_count(count, 'thing')} wait{'s' if count == 1 else ''} for you." if count else ""
    )


def render_inline_code(text: str) -> Markup:
    """A text of ours, with what stands between backticks as code."""
    return Markup(
        re.sub("`([^`]+)`", r"<code>\1</code>", str(escape(replace_control_characters(text))))
    )


def render_time(now_ms: int, timestamp: str | int) -> Markup:
    """A time as people say it here: 07:42, Thu 21:40, 16 Dec, and the whole of it on asking."""
    then = _to_local_datetime(timestamp)
    whole = f"{then.day} {then:%B %Y, %H:%M}"
    said = _format_relative_time(then, _to_local_datetime(now_ms))
    return Markup('<time datetime="{}" title="{}">{}</time>').format(then.isoformat(), whole, said)


def _to_local_datetime(timestamp: str | int) -> datetime:
    if isinstance(timestamp, int):
        return datetime.fromtimestamp(timestamp / 1000, UTC).astimezone()
    return datetime.fromisoformat(timestamp).astimezone()


def _format_relative_time(then: datetime, today: datetime) -> str:
    if then.date() == today.date():
        return f"{then:%H:%M}"
    if abs((today - then).total_seconds()) < 6 * _DAY_S:
        return f"{then:%a %H:%M}"
    return f"{then.day} {then:%b}" + (f" {then.year}" if then.year != today.year else "")


def format_day(timestamp_ms: int, *, short: bool = False) -> str:
    """`2026-12-21` as it was here then, or `21 Dec`."""
    then = _to_local_datetime(timestamp_ms)
    return f"{then.day} {then:%b}" if short else f"{then:%Y-%m-%d}"


def describe_liveness(neighbour: Neighbour, now_ms: int) -> str:
    """How a neighbour is."""
    if neighbour.last_seen_s is None:
        return "never heard"
    if neighbour.state in ("dead", "suspect"):
        return f"silent since {_format_relative_time(_to_local_datetime(now_ms - neighbour.last_seen_s * 1000), _to_local_datetime(now_ms))}"
    if neighbour.state == "halted":
        return "halted by a steward"
    if neighbour.state == "revoked":
        return "its key counts no more"
    minutes = neighbour.last_seen_s // 60
    ago = f"{minutes} min ago" if minutes < 120 else f"{minutes // 60} h ago"
    return f"{'late, ' if neighbour.state == 'late' else ''}heard {ago if minutes else 'now'}"
