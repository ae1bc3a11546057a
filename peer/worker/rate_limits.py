"""Detect rate limits, outages and login failures in engine errors, and start a cooldown.

Third-party agent programs report these only as free text, which can change between versions. An
unrecognized error counts as a failed attempt. A rate limit without a reset time causes a cooldown
of half an hour.
"""

from __future__ import annotations

import re
from datetime import datetime, timedelta
from functools import partial

from peer.core.context import Context
from peer.core.text import format_minute, format_timestamp
from peer.tasks.engine_status import COOLDOWN_KEY_PREFIX
from soma_protocol import HOUR_MS

_compile = partial(re.compile, flags=re.IGNORECASE)
_RATE_LIMIT = _compile(
    r"usage limit|hit your (?:\S+ )?limit|rate.?limit|quota|credit balance|too many requests"
    r"|\b429\b"
)
_OUTAGE = _compile(r"overloaded|\b5(?:00|02|03|04|29)\b|timed? ?out|connection|stream disconnected")
_LOGIN = _compile(
    r"log ?in|(?:logged|signed) (?:in|out)|sign in again|authenticat(?:e|ion)|api key|\b40[13]\b"
    r"|unauthorized|(?:oauth|access|refresh) (?:token|session)\b.{0,30}(?:expired|revoked|refresh)"
)
_RESET_TIMESTAMP = _compile(r"\|(\d{10})\b")
_RESET_DELAY = _compile(r"in (?:(\d+) days?,? ?)?(?:(\d+) hours?,? ?)?(?:(\d+) minutes?)?")
_RESET_TIME_OF_DAY = _compile(
    r"(?:resets|again at|until)(?: at)? (\d{1,2})(?::([0-5]\d))? ?([ap]m)?"
)
_RATE_LIMIT_COOLDOWN_MS = HOUR_MS // 2
_OUTAGE_COOLDOWN_MS = 5 * 60_000
_LOGIN_COOLDOWN_MS = 10 * 60_000


def cooldown_end_ms(error: str, now_ms: int, *, is_outage: bool = False) -> int | None:
    """Return the Unix time until which an agent program is avoided after reporting an error.

    Args:
        error: The error text that the engine reported.
        now_ms: The current Unix time in milliseconds.
        is_outage: Whether the engine itself classified the error as an outage.

    Returns:
        The time in milliseconds, or None if the error is not a rate limit, outage or login failure.
    """
    if _RATE_LIMIT.search(error):
        return _parse_reset_time(error, now_ms) or now_ms + _RATE_LIMIT_COOLDOWN_MS
    if _LOGIN.search(error):
        return now_ms + _LOGIN_COOLDOWN_MS
    return now_ms + _OUTAGE_COOLDOWN_MS if is_outage or _OUTAGE.search(error) else None


def _parse_reset_time(error: str, now_ms: int) -> int | None:
    """Return the reset time that an error names, in Unix milliseconds; clock times are local."""
    if match := _RESET_TIMESTAMP.search(error):
        return int(match[1]) * 1000
    for match in _RESET_DELAY.finditer(error):
        days, hours, minutes = (int(part or 0) for part in match.groups())
        if days or hours or minutes:
            return now_ms + (days * 24 + hours) * HOUR_MS + minutes * 60_000
    if match := _RESET_TIME_OF_DAY.search(error):
        hour = int(match[1]) % 12 + 12 * (match[3].lower() == "pm") if match[3] else int(match[1])
        if hour < 24:
            now = datetime.fromtimestamp(now_ms / 1000).astimezone()
            reset = now.replace(hour=hour, minute=int(match[2] or 0), second=0)
            return round((reset if reset > now else reset + timedelta(days=1)).timestamp() * 1000)
    return None


def start_cooldown(
    peer: Context, engine: str, error: str, until_ms: int, login_command: str
) -> None:
    """Stop using an agent program for a while, and notify the user of a rate limit or logout.

    Args:
        peer: The local peer.
        engine: The engine's name.
        error: The error that the engine reported.
        until_ms: The end of the cooldown, in Unix milliseconds.
        login_command: The command that logs the engine in, or empty.
    """
    key = f"{COOLDOWN_KEY_PREFIX}{engine}"
    notice = ""
    remedy = ""
    if _RATE_LIMIT.search(error):
        notice = f"{engine} has reached its rate limit"
        retry_time = format_minute(format_timestamp(until_ms))
        remedy = f"tasks resume at {retry_time} UTC; after raising the limit, run"
        remedy += f" `peer engines --retry --as {peer.name}`"
    elif _LOGIN.search(error):
        if login_command.startswith("peer "):  # Stewards also see the notice, so name the peer.
            login_command += f" --as {peer.name}"
        notice = f"{engine} is not logged in"
        action = f"run `{login_command}`" if login_command else f"log in to {engine}"
        remedy = f"{action}; its tasks then resume automatically"
        # A task shows this reason, also to a submitter on another machine.
        error = f"{notice} on {peer.name} ({action} there): {error}"
    with peer.home.transaction():
        peer.home.state.put(key, f"{until_ms} {error}"[:500])
        if notice:
            peer.home.notices.open_or_update(key, "human", notice, remedy, peer.clock.wall_ms())
