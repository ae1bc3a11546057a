"""Classifying the errors of agent programs, and reading the time at which a limit ends."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from datetime import datetime
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.extensions.engines.base.engine import EngineEvent
from peer.extensions.engines.base.error_kinds import classify_message, classify_status
from peer.extensions.engines.base.reset_times import (
    find_reset_time,
    parse_reset_headers,
    parse_reset_value,
)
from peer.extensions.engines.selection.rate_limits import MAX_COOLDOWN_MS, cooldown_end_ms


def to_ms(utc_time: str) -> int:
    return round(datetime.fromisoformat(f"{utc_time}Z").timestamp() * 1000)


NOW = to_ms("2026-12-26T17:00")  # A Saturday; noon in the local zone.


@pytest.fixture(autouse=True, scope="module")
def _use_new_york_time() -> Iterator[None]:
    with mock.patch.dict(os.environ, TZ="America/New_York"):
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"usage limit reached|{NOW // 1000 + 60}", "2026-12-26T17:01"),
        (f'"resets_at":{NOW // 1000 + 60},"plan":"plus"', "2026-12-26T17:01"),
        (f'"X-RateLimit-Reset":"{NOW + 60_000}"', "2026-12-26T17:01"),
        (f"resets at {NOW // 1000 + 60}.", "2026-12-26T17:01"),
        ('{"resets_in_seconds": 120}', "2026-12-26T17:02"),
        ('"retry_after_ms": 1500', "2026-12-26T17:00:01.500"),
        ('"retryDelay": "34s"', "2026-12-26T17:00:34"),
        ("Retry-After: 120", "2026-12-26T17:02"),
        ("Retry-After: Sun, 27 Dec 2026 07:28:00 GMT", "2026-12-27T07:28"),
        ("resets at 2026-12-27T01:02:03.456Z", "2026-12-27T01:02:03"),
        ("resets at 2026-12-27T10:00:00+05:30", "2026-12-27T04:30"),
        ("will reset at 2026-12-27 10:00:00 -0800", "2026-12-27T18:00"),
        ("You will regain access on 2027-01-01 at 00:00 UTC.", "2027-01-01T00:00"),
        ("Your quota will reset after 2h3m4.5s.", "2026-12-26T19:03:04.500"),
        ("Please try again in 20s. Visit our page 3 days later", "2026-12-26T17:00:20"),
        ("Please retry in 250ms", "2026-12-26T17:00:00.250"),
        ("try again in 1 day, 2 hours and 3 minutes", "2026-12-27T19:03"),
        ("It will reset in 2hr 5min", "2026-12-26T19:05"),
        ("resets in 2:30:00", "2026-12-26T19:30"),
        ("resets in PT2H30M", "2026-12-26T19:30"),
        ("resets in P1DT2H", "2026-12-27T19:00"),
        ("come back in two\xa0hours", "2026-12-26T19:00"),
        ("resets on 28.12.2026 10:00", "2026-12-28T15:00"),
        ("the limit lifts at 11.30pm AEST", "2026-12-27T13:30"),
        ("resets at the start of next month", "2027-01-01T05:00"),
        ("try again in an hour", "2026-12-26T18:00"),
        ("5-hour limit reached ∙ resets 7pm", "2026-12-27T00:00"),
        ("resets 7pm (Europe/Berlin)", "2026-12-26T18:00"),
        ("resets 9am (Europe/Berlin)", "2026-12-27T08:00"),
        ("resets 9:32pm (UTC)", "2026-12-26T21:32"),
        ("resets 7pm (Etc/GMT+5)", "2026-12-27T00:00"),
        ("resets 7pm (America/Argentina/Buenos_Aires)", "2026-12-26T22:00"),
        ("resets 7pm (Nowhere/Town)", "2026-12-27T00:00"),
        ("resets 12am", "2026-12-27T05:00"),
        ("resets at 11:58", "2026-12-26T16:58"),
        ("resets at midnight PT", "2026-12-27T08:00"),
        ("resets Dec 28, 10am", "2026-12-28T15:00"),
        ("resets Jan 2 at 10:30am (Asia/Tokyo)", "2027-01-02T01:30"),
        ("resets Dec 25, 10am", "2026-12-25T15:00"),
        ("or try again at Dec 28th, 2026 3:05 PM.", "2026-12-28T20:05"),
        ("Allowance resets January 1, 2027 at 5:30 AM.", "2027-01-01T10:30"),
        ("resets on 1/5/2027", "2027-01-05T05:00"),
        ("resets Mon 9am", "2026-12-28T14:00"),
        ("resets on Saturday at 9am", "2027-01-02T14:00"),
        ("try again tomorrow at 3pm", "2026-12-27T20:00"),
        ("try again tomorrow", "2026-12-27T05:00"),
        ("Your 7 day limit is used up; wait 5 minutes", "2026-12-26T17:05"),
    ],
)
def test_reset_time_is_read_from_a_message(text: str, expected: str) -> None:
    assert find_reset_time(text, NOW) == to_ms(expected)


@pytest.mark.parametrize(
    ("text", "now", "expected"),
    [
        ("resets 9am", "2027-03-13T17:00", "2027-03-14T13:00"),
        ("resets 9am (Europe/Berlin)", "2026-10-24T12:00", "2026-10-25T08:00"),
    ],
)
def test_reset_time_follows_a_change_of_daylight_saving_time(
    text: str, now: str, expected: str
) -> None:
    assert find_reset_time(text, to_ms(now)) == to_ms(expected)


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


@pytest.mark.parametrize(
    ("headers", "delay_ms"),
    [
        ({"Retry-After": "30", "x-ratelimit-reset-tokens": "1s"}, 30_000),
        ({"retry-after": "Sat, 26 Dec 2026 17:01:00 GMT"}, 60_000),
        ({"retry-after-ms": "1500"}, 1_500),
        ({"X-RateLimit-Reset": str(NOW + 5_000)}, 5_000),
        (
            {
                "x-ratelimit-reset-requests": "1s",
                "x-ratelimit-reset-tokens": "6m0s",
                "x-ratelimit-remaining-tokens": "0",
            },
            360_000,
        ),
    ],
)
def test_reset_time_is_read_from_headers(headers: dict[str, str], delay_ms: int) -> None:
    assert parse_reset_headers(headers, NOW) == NOW + delay_ms


@pytest.mark.parametrize("value", [None, True, [], -5, float("nan"), "inf", 10**400, "soon"])
def test_malformed_reset_value_yields_none(value: object) -> None:
    assert parse_reset_value(value, NOW) == 0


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
        "This request requires more credits, or fewer max_tokens.",
        "AI_RetryError: Failed after 3 attempts. Last error: Too Many Requests",
        "Free usage exceeded",
        "✗ Sorry, you've hit a rate limit that restricts the number of Copilot model requests",
        "Execution failed: 402 You have no quota",
        "You have exceeded your premium request allowance.",
        "litellm.RateLimitError: slow down",
        "Error: HTTP 429",
        "Error: rate limited, try again in 20s",
        "Insufficient Balance",
        "An unheard-of wording · resets 7pm",
        "Spending cap reached",
        "You hit your spend cap set in your workspace.",
        "Your seat type doesn't include extra usage",
        "This request would exceed your account's rate limit.",
        "Daily token limit exceeded",
        "You've used all your credits",
        "No credits remaining",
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
