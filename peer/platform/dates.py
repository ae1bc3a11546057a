"""Convert times that lie outside the range of the system's C library.

Windows converts only times from 1970 to 3000, but another peer can claim any time.
"""

from __future__ import annotations

import time

TYPE_CHECKING = False  # Every command imports this module, and `datetime` is slow to load.
if TYPE_CHECKING:
    from datetime import datetime

MAX_TIMESTAMP_MS = 253_402_300_799_000  # The last second of the year 9999.
_CYCLE_YEARS = 400  # The Gregorian calendar repeats after this time, including its weekdays.
_CYCLE_S = 146_097 * 86_400


def format_utc(timestamp_ms: int, pattern: str) -> str:
    """Format a Unix time in UTC with a `strftime` pattern, clamping it to the year 9999."""
    cycles, seconds = divmod(min(timestamp_ms, MAX_TIMESTAMP_MS) // 1000, _CYCLE_S)
    fields = time.gmtime(seconds)
    return time.strftime(pattern, (fields.tm_year + cycles * _CYCLE_YEARS, *fields[1:]))


def convert_to_local_time(moment: datetime) -> datetime:
    """Convert an aware time to the machine's time zone, or keep its zone if the system cannot."""
    try:
        return moment.astimezone()
    except OSError, OverflowError, ValueError:
        return moment
