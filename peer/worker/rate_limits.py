"""Engines that rest: which of their errors pass by themselves, and when.

Nothing here is promised by anybody: engines say it in words, which change. What is not recognised
counts as a failed try, and a limit that names no time rests for half an hour.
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
_LOGIN = _compile(r"log ?in|not authenticated|api key|\b40[13]\b|unauthorized|authentication")
_RESET_TIMESTAMP = _compile(r"\|(\d{10})\b")
_RESET_DELAY = _compile(r"in (?:(\d+) days?,? ?)?(?:(\d+) hours?,? ?)?(?:(\d+) minutes?)?")
_RESET_TIME_OF_DAY = _compile(
    r"(?:resets|again at|until)(?: at)? (\d{1,2})(?::([0-5]\d))? ?([ap]m)?"
)
_RATE_LIMIT_COOLDOWN_MS = HOUR_MS // 2
_OUTAGE_COOLDOWN_MS = 5 * 60_000
_LOGIN_COOLDOWN_MS = 10 * 60_000


def cooldown_end_ms(error: str, now_ms: int) -> int | None:
    """Until when an engine that says this is of no use, ms; None: it may be tried again."""
    if _RATE_LIMIT.search(error):
        return _parse_reset_time(error, now_ms) or now_ms + _RATE_LIMIT_COOLDOWN_MS
    if _LOGIN.search(error):
        return now_ms + _LOGIN_COOLDOWN_MS
    return now_ms + _OUTAGE_COOLDOWN_MS if _OUTAGE.search(error) else None


def _parse_reset_time(error: str, now_ms: int) -> int | None:
    """The time that a text names, by this machine's zone; within a week."""
    if found := _RESET_TIMESTAMP.search(error):
        return int(found[1]) * 1000
    for found in _RESET_DELAY.finditer(error):
        days, hours, minutes = (int(part or 0) for part in found.groups())
        if days or hours or minutes:
            return now_ms + (days * 24 + hours) * HOUR_MS + minutes * 60_000
    if found := _RESET_TIME_OF_DAY.search(error):
        hour = int(found[1]) % 12 + 12 * (found[3].lower() == "pm") if found[3] else int(found[1])
        if hour < 24:
            now = datetime.fromtimestamp(now_ms / 1000).astimezone()
            at = now.replace(hour=hour, minute=int(found[2] or 0), second=0)
            return round((at if at > now else at + timedelta(days=1)).timestamp() * 1000)
    return None


def start_cooldown(
    peer: Context, engine: str, error: str, until_ms: int, login_command: str
) -> None:
    """Let an engine rest, for every task; `login`: what a person types where that is missing."""
    key = f"{COOLDOWN_KEY_PREFIX}{engine}"
    said = ""
    mend = ""
    if _RATE_LIMIT.search(error):
        said = f"{engine} has used up its limit"
        at = format_minute(format_timestamp(until_ms))
        mend = f"it is tried again at {at} UTC; with a higher limit at once:"
        mend += f" `peer engines --retry --as {peer.name}`"
    elif login_command and _LOGIN.search(error):
        login_command += f" --as {peer.name}" * login_command.startswith(
            "peer "
        )  # stewards read it, too
        said = f"{engine} is not logged in"
        mend = f"`{login_command}`; its tasks go on by themselves"
    with peer.home.transaction():
        peer.home.state.put(key, f"{until_ms} {error}"[:500])
        if said:
            peer.home.notices.open_or_update(key, "human", said, mend, peer.clock.wall_ms())
