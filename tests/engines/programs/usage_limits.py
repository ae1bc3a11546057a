"""Responses with which the scripted model reports the usage of a subscription."""

from __future__ import annotations

import time

from tests.engines.programs.model import ErrorResponse

RESET_S = int(time.time()) + 3 * 3600
CLAUDE_HEADER = "anthropic-ratelimit-unified-"


def build_usage_headers(percent: int, status: str = "allowed") -> dict[str, str]:
    """Return the headers with which both vendors report the use of a five-hour window."""
    return {
        f"{CLAUDE_HEADER}status": status,
        f"{CLAUDE_HEADER}reset": str(RESET_S),
        f"{CLAUDE_HEADER}representative-claim": "five_hour",
        f"{CLAUDE_HEADER}5h-utilization": str(percent / 100),
        f"{CLAUDE_HEADER}5h-reset": str(RESET_S),
        "x-codex-primary-used-percent": str(percent),
        "x-codex-primary-window-minutes": "300",
        "x-codex-primary-reset-at": str(RESET_S),
    }


def reject_request(headers: dict[str, str]) -> ErrorResponse:
    """Return the response to a request beyond the limit."""
    error = {"type": "usage_limit_reached", "message": "limit", "resets_at": RESET_S}
    return ErrorResponse(429, headers, {"type": "error", "error": error})
