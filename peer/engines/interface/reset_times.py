"""Read the time at which a usage limit ends from an error message.

Claude Code and Codex report that time in fields. For other programs, only forms that need no
calendar are read. Without a time, the engine is simply tried again after a default pause.
"""

from __future__ import annotations

import re

from soma_protocol import DAY_MS, HOUR_MS

_UNITS_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": HOUR_MS, "d": DAY_MS}
_PART = r"(\d{1,9}(?:\.\d+)?) ?(ms|[smhd])(?:(?:ec|econd|in|inute|r|our|ay)s?)?(?![a-z])"
_DELAY = re.compile(
    rf"(?:resets?|retry|again)(?: in | after |delay\W+)((?:{_PART}[ ,]*(?:and )?)+)"
)
_UNIX_TIME = re.compile(r"(?:resets?.at\W+|\|)(\d{10})\b")


def find_reset_time(text: str, now_ms: int) -> int:
    """Return Unix milliseconds for a Unix time or a delay such as `retry in 2h3m`, or else 0."""
    if match := _UNIX_TIME.search(text.lower()):
        return int(match[1]) * 1000
    if match := _DELAY.search(text.lower()):
        parts = re.findall(_PART, match[1])
        return now_ms + sum(round(float(count) * _UNITS_MS[unit]) for count, unit in parts)
    return 0
