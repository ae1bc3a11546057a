"""The rules for alerting, escalating, repeating and resolving a health issue."""

from __future__ import annotations

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from soma_protocol.health_issues import (
    MAX_ALERTS,
    REMINDER_INTERVAL_MS,
    RESOLVE_AFTER_MS,
    AlertAction,
    HealthIssue,
    IssueState,
    next_alert_action,
    sanitize_issue_text,
    validate_issue,
)
from soma_protocol.messages import Severity

NOW = 100 * REMINDER_INTERVAL_MS


def make_state(
    worst: Severity = "warn", *, alerted_ago: int | None = 0, seen_ago: int = 0, times: int = 1
) -> IssueState:
    """Build an issue state. `alerted_ago` and `seen_ago` are in milliseconds."""
    last_alert_ms = None if alerted_ago is None else NOW - alerted_ago
    return IssueState(NOW - seen_ago, worst, last_alert_ms, times)


@pytest.mark.parametrize(
    ("severity", "before", "action"),
    [
        ("warn", None, "alert"),
        ("critical", None, "alert"),
        ("warn", make_state(alerted_ago=None, times=0), "alert"),
        ("warn", make_state(), "wait"),
        ("warn", make_state("critical"), "wait"),
        ("critical", make_state(), "escalate"),
        ("critical", make_state(times=MAX_ALERTS), "escalate"),
        ("warn", make_state(alerted_ago=REMINDER_INTERVAL_MS - 1), "wait"),
        ("warn", make_state(alerted_ago=REMINDER_INTERVAL_MS), "remind"),
        ("warn", make_state("critical", alerted_ago=REMINDER_INTERVAL_MS), "remind"),
        ("warn", make_state(alerted_ago=REMINDER_INTERVAL_MS, times=MAX_ALERTS - 1), "remind"),
        ("warn", make_state(alerted_ago=REMINDER_INTERVAL_MS, times=MAX_ALERTS), "wait"),
        ("warn", make_state(seen_ago=RESOLVE_AFTER_MS), "wait"),
        (None, make_state(seen_ago=RESOLVE_AFTER_MS - 1), "wait"),
        (None, make_state(seen_ago=RESOLVE_AFTER_MS), "resolve"),
        (None, make_state(alerted_ago=None, seen_ago=RESOLVE_AFTER_MS), "resolve"),
    ],
)
def test_health_alert_is_raised_repeated_or_resolved_according_to_severity_and_history(
    severity: Severity | None, before: IssueState | None, action: AlertAction
) -> None:
    """Reminders come after a day, resolution after an hour."""
    assert next_alert_action(severity, before, NOW) == action


@given(st.lists(st.tuples(st.integers(0, 2), st.integers(1, 200)), max_size=300))
def test_health_issue_that_keeps_coming_and_going_raises_a_bounded_number_of_alerts(
    observations: list[tuple[int, int]],
) -> None:
    severities: list[Severity | None] = [None, "warn", "critical"]
    now = NOW
    before = None
    alert_times = list[int]()
    resolve_times = list[int]()
    for choice, minutes in observations:
        now += minutes * 60_000
        severity = severities[choice]
        if severity is None and before is None:
            continue
        action = next_alert_action(severity, before, now)
        if severity is not None:
            if before is None:
                before = IssueState(now)
                alert_times = []
            alerted = action != "wait"
            alert_times += [now] if alerted else []
            before = IssueState(
                now,
                severity if alerted else before.reported_severity,
                now if alerted else before.last_alert_ms,
                before.alert_count + alerted,
            )
            assert before.last_alert_ms is not None
        elif action == "resolve":
            resolve_times.append(now)
            before = None
        assert len(alert_times) <= 2 * MAX_ALERTS
        assert sum(now - alert_time < REMINDER_INTERVAL_MS for alert_time in alert_times) <= 3
    assert all(b - a > RESOLVE_AFTER_MS for a, b in pairwise(resolve_times))


def test_health_issue_text_is_sanitized_to_one_short_line() -> None:
    issue = validate_issue(HealthIssue("a/b", "warn", "two\nlines\x1b[31m\u202e " + "x" * 1000))
    assert issue.text.startswith("two lines?[31m? xx")
    assert len(issue.text) == 300
    assert sanitize_issue_text("a\tb\r\nc") == "a b c"


@pytest.mark.parametrize(
    ("key", "severity", "text"),
    [
        ("", "warn", "x"),
        ("-a", "warn", "x"),
        ("A", "warn", "x"),
        ("a" * 65, "warn", "x"),
        ("a\n", "warn", "x"),
        ("a", "info", "x"),
        ("a", "bad", "x"),
        ("a", "warn", " \n"),
    ],
)
def test_invalid_health_issue_is_rejected(key: str, severity: Severity, text: str) -> None:
    with pytest.raises(ValueError, match=r"key|severity|text"):
        validate_issue(HealthIssue(key, severity, text))
