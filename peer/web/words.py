"""Small things in words: when something was, how many there are, how a peer is."""

from __future__ import annotations

import re
from datetime import UTC, datetime

from markupsafe import Markup, escape

from peer.api.states import Neighbour
from peer.core.rows import cut

_TITLE_CHARS = 80
_DAY_S = 86_400
# What turns the text around it, or cannot be seen; another character stands for each.
_ODD = dict.fromkeys(
    (*range(9), *range(11, 32), *range(127, 160), *range(0x202A, 0x202F), *range(0x2066, 0x206A)),
    "\N{REPLACEMENT CHARACTER}",
)


def plain(value: object) -> object:
    """A text without characters that would change how others around it read."""
    return value.translate(_ODD) if type(value) is str else value


def start(text: str) -> str:
    """The beginning of a text, for a title."""
    return cut(" ".join(text.split()), _TITLE_CHARS)


def many(count: int, what: str) -> str:
    """`1 thing`, `1,204 things`."""
    return f"{count:,} {what}{'' if count == 1 else 's'}"


def waiting(count: int) -> str:
    """That so many things wait; nothing where none does."""
    return f"{many(count, 'thing')} wait{'s' if count == 1 else ''} for you." if count else ""


def code(text: str) -> Markup:
    """A text of ours, with what stands between backticks as code."""
    return Markup(re.sub("`([^`]+)`", r"<code>\1</code>", str(escape(plain(text)))))


def when(now_ms: int, at: str | int) -> Markup:
    """A time as people say it here: 07:42, Thu 21:40, 16 Dec, and the whole of it on asking."""
    then = _local(at)
    whole, said = f"{then.day} {then:%B %Y, %H:%M}", _said(then, _local(now_ms))
    return Markup('<time datetime="{}" title="{}">{}</time>').format(then.isoformat(), whole, said)


def _local(at: str | int) -> datetime:
    if isinstance(at, int):
        return datetime.fromtimestamp(at / 1000, UTC).astimezone()
    return datetime.fromisoformat(at).astimezone()


def _said(then: datetime, today: datetime) -> str:
    if then.date() == today.date():
        return f"{then:%H:%M}"
    if abs((today - then).total_seconds()) < 6 * _DAY_S:
        return f"{then:%a %H:%M}"
    return f"{then.day} {then:%b}" + (f" {then.year}" if then.year != today.year else "")


def day(at_ms: int, *, short: bool = False) -> str:
    """`2026-12-21` as it was here then, or `21 Dec`."""
    then = _local(at_ms)
    return f"{then.day} {then:%b}" if short else f"{then:%Y-%m-%d}"


def how_well(one: Neighbour, now_ms: int) -> str:
    """How a neighbour is."""
    if one.last_seen_s is None:
        return "never heard"
    if one.state in ("dead", "suspect"):
        return f"silent since {_said(_local(now_ms - one.last_seen_s * 1000), _local(now_ms))}"
    if one.state == "halted":
        return "halted by a steward"
    if one.state == "revoked":
        return "its key counts no more"
    minutes = one.last_seen_s // 60
    ago = f"{minutes} min ago" if minutes < 120 else f"{minutes // 60} h ago"
    return f"{'late, ' if one.state == 'late' else ''}heard {ago if minutes else 'now'}"
