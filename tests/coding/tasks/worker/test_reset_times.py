"""Classifying the errors of agent programs, and reading the time at which a limit ends."""

from __future__ import annotations

from datetime import datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.engines.interface.engine import EngineEvent
from peer.engines.interface.error_kinds import classify_message, classify_status
from peer.engines.interface.reset_times import (
    find_reset_time,
)
from peer.engines.selection.rate_limits import MAX_COOLDOWN_MS, cooldown_end_ms


def to_ms(utc_time: str) -> int:
    return round(datetime.fromisoformat(f"{utc_time}Z").timestamp() * 1000)


NOW = to_ms("2026-12-26T17:00")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"usage limit reached|{NOW // 1000 + 60}", "2026-12-26T17:01"),
        (f'"resets_at":{NOW // 1000 + 60},"plan":"plus"', "2026-12-26T17:01"),
        (f"resets at {NOW // 1000 + 60}.", "2026-12-26T17:01"),
        ('"retryDelay": "34s"', "2026-12-26T17:00:34"),
        ("Your quota will reset after 2h3m4.5s.", "2026-12-26T19:03:04.500"),
        ("Please try again in 20s. Visit our page 3 days later", "2026-12-26T17:00:20"),
        ("Please retry in 250ms", "2026-12-26T17:00:00.250"),
        ("try again in 1 day, 2 hours and 3 minutes", "2026-12-27T19:03"),
        ("It will reset in 2hr 5min", "2026-12-26T19:05"),
    ],
)
def test_reset_time_is_read_from_a_message(text: str, expected: str) -> None:
    assert find_reset_time(text, NOW) == to_ms(expected)


@pytest.mark.parametrize(
    "text",
    [
        "Try again later. Your plan allows 500 requests in 24 hours.",
        "exceeded retry limit, last status: 429 Too Many Requests, request id: 12d-4s",
        "resets Feb 31, 25:61",
        "RetryError: 429 RESOURCE_EXHAUSTED",
        "AI_RetryError: Failed after 3 attempts",
    ],
)
def test_message_without_a_valid_reset_time_yields_none(text: str) -> None:
    assert find_reset_time(text, NOW) == 0


@given(st.lists(st.sampled_from([*"0199:/-.+ TZ(", "pm", "Dec ", "h", "UTC", "9" * 12, "A/"])))
def test_cooldown_is_bounded_for_any_reset_time(parts: list[str]) -> None:
    event = EngineEvent(error=f"resets {''.join(parts)}", error_kind="usage_limit")
    assert NOW < (cooldown_end_ms(event, NOW) or 0) <= NOW + MAX_COOLDOWN_MS


@pytest.mark.parametrize(
    "message",
    [
        "You're out of extra usage · resets 7pm",
        "You've hit your monthly spend limit",
        "You're out of usage credits",
        "Weekly limit reached · resets 10am",
        "5-hour limit reached ∙ resets 3am",
        "Limit reached · resets 7pm",
        "Your workspace is out of credits. Add credits to continue.",
        "Credit balance is too low",
        "API Error: Request rejected (429)",
        "exceeded retry limit, last status: 429",
        "Rate limit reached for gpt-5 in organization org-1 on tokens per min (TPM)",
        "✕ [API Error: You have exhausted your daily quota on this model.]",
        "You have reached your daily gemini-2.5-pro quota limit.",
        "Quota exceeded for quota metric 'Gemini 2.5 Pro Requests'",
        "Resource has been exhausted (e.g. check quota).",
        "Rate limit exceeded: free-models-per-day",
        "AI_RetryError: Failed after 3 attempts. Last error: Too Many Requests",
        "litellm.RateLimitError: slow down",
        "Error: HTTP 429",
        "Insufficient Balance",
        "An unheard-of wording · resets 7pm",
        "Request failed with status code 429",
    ],
)
def test_wording_of_a_provider_is_a_usage_limit(message: str) -> None:
    assert classify_message(message) == "usage_limit"


@pytest.mark.parametrize(
    "message",
    [
        "I could not implement the rate limit for the login page",
        "the database connection was refused",
        "FAILED tests/test_api.py::test_quota - 429 Too Many Requests",
        "AssertionError: expected 'rate limit exceeded'",
        "SyntaxError in login.py, line 429",
        "OSError: Disk quota exceeded",
        "curl: (22) The requested URL returned error: 429 Too Many Requests",
        "the build timed out after 500 seconds",
        "cannot find the API key handling in auth.py",
        "Prompt is too long: context limit reached",
        "You've reached the maximum turn limit",
        "You have exceeded the model's context length limit",
        "API Error: 400 invalid tool name",
        "Error: 500 files could not be processed",
        "You have exceeded the output token limit",
        "NameError: name 'RateLimitError' is not defined",
        'Cannot fix the "usage limit reached" banner',
        "Error: operator<< is overloaded",
    ],
)
def test_ordinary_failure_that_mentions_a_limit_or_login_is_not_classified(message: str) -> None:
    assert classify_message(message) == ""


@pytest.mark.parametrize(
    ("status", "body", "kind"),
    [
        (429, "", "usage_limit"),
        (402, "", "usage_limit"),
        (403, "Key limit exceeded", "usage_limit"),
        (403, "", "login"),
        (401, "too many requests", "login"),
        (529, "", "outage"),
        (400, "API key not valid", "login"),
        (404, "no such model", ""),
        ([], "", ""),
    ],
)
def test_status_code_decides_the_kind_of_error(status: object, body: str, kind: str) -> None:
    assert classify_status(status, body) == kind
