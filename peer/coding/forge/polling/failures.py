"""Decide what a failed request to a forge means for the user, and when to try again."""

from __future__ import annotations

from typing import NamedTuple

from peer.coding.code.merging.errors import ReviewNeededError
from peer.coding.forge.clients.errors import (
    BadTokenError,
    NotFoundError,
    OutageError,
    RateLimitError,
)
from peer.coding.forge.schedule import MAX_DELAY_MS, POLL_INTERVAL_MS
from peer.home.text import one_line
from soma_protocol.errors import HumanNeededError, SomaError, UsageError
from soma_protocol.messages import Severity

_MAX_BACKOFF_MS = 15 * 60_000
_MAX_QUIET_FAILURES = 7  # With the backoff, these take an hour.
_MAX_TEXT_CHARS = 400
_CODES: dict[type[Exception], str] = {
    BadTokenError: "bad_token",
    RateLimitError: "rate_limit",
    OutageError: "outage",
    NotFoundError: "not_found",
}
_NEEDS_USER = (BadTokenError, NotFoundError, HumanNeededError, ReviewNeededError, UsageError)
_RETRY = "it is retried automatically, or at once by `peer forge status --refresh`"


class Failure(NamedTuple):
    """A failure as the status shows it. `retry_at` is a wall-clock time in milliseconds."""

    code: str
    severity: Severity
    text: str
    remedy: str
    retry_at: int


def assess_failure(error: Exception, count: int, now_ms: int) -> Failure:
    """Classify the error of the `count`-th failure in a row, at the wall-clock time `now_ms`.

    An error that may pass by itself becomes critical, and so notifies the user, only if it lasts.
    """
    delay_ms = min(POLL_INTERVAL_MS << min(count - 1, 10), _MAX_BACKOFF_MS)
    text, remedy = f"{type(error).__name__}: {error}", _RETRY
    if isinstance(error, SomaError):
        text, remedy = error.problem, error.remedy or _RETRY
    if isinstance(error, RateLimitError):
        delay_ms = min(max(error.reset_ms - now_ms, delay_ms), MAX_DELAY_MS)
        remedy = "it is retried when the limit ends"
    is_critical = isinstance(error, _NEEDS_USER) or count > _MAX_QUIET_FAILURES
    return Failure(
        _CODES.get(type(error), "failed"),
        "critical" if is_critical else "warn",
        one_line(text, _MAX_TEXT_CHARS),
        remedy,
        now_ms + delay_ms,
    )
