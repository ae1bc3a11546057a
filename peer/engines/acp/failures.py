"""Explain why an ACP agent's turn has failed.

The protocol has no message for a failed model request that the agent retries, possibly for hours.
Some programs mention one in a thought or in their log, and their descriptors say how.
"""

from __future__ import annotations

import json
import re
from typing import Literal

from peer.engines.catalog import list_programs
from peer.engines.interface.engine import EngineEvent, ErrorKind
from peer.engines.interface.error_kinds import classify_message, classify_status
from peer.engines.interface.reset_times import find_reset_time
from peer.engines.json_fields import get_field, get_number
from peer.home.clock import SystemClock

MAX_ERROR_CHARS = 4_000
AUTHENTICATION_REQUIRED = -32000
STOP_REASONS = {
    "refusal": "the model refused to continue",
    "max_tokens": "the model reached its token limit",
    "max_turn_requests": "the agent reached its limit of model calls, or detected a loop",
    "cancelled": "the agent cancelled its turn",
}
_STATUS = re.compile(r'"code": ?([45]\d\d)\b')


def find_retried_error(source: Literal["thought", "log"], text: str) -> str:
    """Return the provider's error if a thought or a log line is any program's notice of a retry."""
    for program in list_programs():
        pattern = program.acp_retry_patterns.get(source)
        if pattern and (match := re.search(pattern, text[:MAX_ERROR_CHARS])):
            return match[1]
    return ""


def describe_retried_error(error: str) -> EngineEvent:
    """Return the failure for an error that the agent retries, and thus considers temporary."""
    status = _STATUS.search(error)
    kind = classify_status(int(status[1]), error) if status else classify_message(error)
    return _build_failure(f"the model's provider keeps failing: {error}", kind or "outage")


def describe_request_error(code: object, message: str, data: object) -> EngineEvent:
    """Return the failure for a JSON-RPC error. Gemini CLI uses the HTTP status as its code."""
    if data:
        details = get_field(data, "details") or get_field(data, "message") or data
        message += f" ({details if isinstance(details, str) else json.dumps(details)})"
    status = get_number(data, "statusCode") or get_number(data, "status") or code
    kind: ErrorKind = ""
    if code == AUTHENTICATION_REQUIRED:
        kind = "login"
    elif isinstance(status, int) and 400 <= status < 600:
        kind = classify_status(status, message[:MAX_ERROR_CHARS])
    return _build_failure(message or f"the agent reported the error {code}", kind)


def _build_failure(error: str, kind: ErrorKind) -> EngineEvent:
    error = error[:MAX_ERROR_CHARS]
    reset_at_ms = find_reset_time(error, SystemClock().wall_ms())
    return EngineEvent(ended=True, error=error, error_kind=kind, reset_at_ms=reset_at_ms)
