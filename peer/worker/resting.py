"""Engines that rest: which of their errors pass by themselves, and when.

Nothing here is promised by anybody: engines say it in words, which change. What is not recognised
counts as a failed try, and a limit that names no time rests for half an hour.
"""

from __future__ import annotations

import re
from datetime import datetime, timedelta
from functools import partial

from peer.core.context import Context
from peer.core.rows import minute, moment
from peer.tasks.agents import REST
from protocol import HOUR_MS

_found = partial(re.compile, flags=re.IGNORECASE)
_LIMIT = _found(
    r"usage limit|hit your (?:\S+ )?limit|rate.?limit|quota|credit balance|too many requests"
    r"|\b429\b"
)
_OUTAGE = _found(r"overloaded|\b5(?:00|02|03|04|29)\b|timed? ?out|connection|stream disconnected")
_LOGIN = _found(r"log ?in|not authenticated|api key|\b40[13]\b|unauthorized|authentication")
_AT_EPOCH = _found(r"\|(\d{10})\b")
_IN = _found(r"in (?:(\d+) days?,? ?)?(?:(\d+) hours?,? ?)?(?:(\d+) minutes?)?")
_AT = _found(r"(?:resets|again at|until)(?: at)? (\d{1,2})(?::([0-5]\d))? ?([ap]m)?")
_LIMIT_MS, _OUTAGE_MS, _LOGIN_MS = HOUR_MS // 2, 5 * 60_000, 10 * 60_000


def rest_ms(fault: str, now_ms: int) -> int | None:
    """Until when an engine that says this is of no use, ms; None: it may be tried again."""
    if _LIMIT.search(fault):
        return _named(fault, now_ms) or now_ms + _LIMIT_MS
    if _LOGIN.search(fault):
        return now_ms + _LOGIN_MS
    return now_ms + _OUTAGE_MS if _OUTAGE.search(fault) else None


def _named(fault: str, now_ms: int) -> int | None:
    """The time that a text names, by this machine's zone; within a week."""
    if found := _AT_EPOCH.search(fault):
        return int(found[1]) * 1000
    for found in _IN.finditer(fault):
        days, hours, minutes = (int(part or 0) for part in found.groups())
        if days or hours or minutes:
            return now_ms + (days * 24 + hours) * HOUR_MS + minutes * 60_000
    if found := _AT.search(fault):
        hour = int(found[1]) % 12 + 12 * (found[3].lower() == "pm") if found[3] else int(found[1])
        if hour < 24:
            now = datetime.fromtimestamp(now_ms / 1000).astimezone()
            at = now.replace(hour=hour, minute=int(found[2] or 0), second=0)
            return round((at if at > now else at + timedelta(days=1)).timestamp() * 1000)
    return None


def rest(peer: Context, engine: str, fault: str, until_ms: int, login: str) -> None:
    """Let an engine rest, for every task; `login`: what a person types where that is missing."""
    key, said, mend = f"{REST}{engine}", "", ""
    if _LIMIT.search(fault):
        said, at = f"{engine} has used up its limit", minute(moment(until_ms))
        mend = f"it is tried again at {at} UTC; with a higher limit at once:"
        mend += f" `peer engines --retry --as {peer.name}`"
    elif login and _LOGIN.search(fault):
        login += f" --as {peer.name}" * login.startswith("peer ")  # stewards read it, too
        said, mend = f"{engine} is not logged in", f"`{login}`; its tasks go on by themselves"
    with peer.home.transaction():
        peer.home.state.put(key, f"{until_ms} {fault}"[:500])
        if said:
            peer.home.concerns.renew(key, "human", said, mend, peer.clock.wall_ms())
