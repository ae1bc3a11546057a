"""When a trouble is told: a table of what was found, what is remembered, and what follows."""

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


def known(
    worst: Severity = "warn", *, told: int | None = 0, seen: int = 0, times: int = 1
) -> IssueState:
    """`told` and `seen`: how long ago, ms."""
    when = None if told is None else NOW - told
    return IssueState(NOW - seen, worst, when, times)


@pytest.mark.parametrize(
    ("found", "before", "step"),
    [
        ("warn", None, "tell"),
        ("critical", None, "tell"),
        ("warn", known(told=None, times=0), "tell"),
        ("warn", known(), "wait"),
        ("warn", known("critical"), "wait"),
        ("critical", known(), "worse"),
        ("critical", known(times=MAX_ALERTS), "worse"),
        ("warn", known(told=REMINDER_INTERVAL_MS - 1), "wait"),
        ("warn", known(told=REMINDER_INTERVAL_MS), "again"),
        ("warn", known("critical", told=REMINDER_INTERVAL_MS), "again"),
        ("warn", known(told=REMINDER_INTERVAL_MS, times=MAX_ALERTS - 1), "again"),
        ("warn", known(told=REMINDER_INTERVAL_MS, times=MAX_ALERTS), "wait"),
        ("warn", known(seen=RESOLVE_AFTER_MS), "wait"),
        (None, known(seen=RESOLVE_AFTER_MS - 1), "wait"),
        (None, known(seen=RESOLVE_AFTER_MS), "over"),
        (None, known(told=None, seen=RESOLVE_AFTER_MS), "over"),
    ],
)
def test_what_is_due(found: Severity | None, before: IssueState | None, step: AlertAction) -> None:
    """CHECK-1, CHECK-2, CHECK-3, CHECK-4: once, worse, again after a day, over after an hour."""
    assert next_alert_action(found, before, NOW) == step


@given(st.lists(st.tuples(st.integers(0, 2), st.integers(1, 200)), max_size=300))
def test_whatever_comes_and_goes_the_others_are_not_flooded(story: list[tuple[int, int]]) -> None:
    """CHECK-3, CHECK-4: told at most twice a day while it lasts, and no two ends within an hour."""
    severities: list[Severity | None] = [None, "warn", "critical"]
    now = NOW
    before = None
    told = list[int]()
    ends = list[int]()
    for choice, minutes in story:
        now += minutes * 60_000
        found = severities[choice]
        if found is None and before is None:
            continue
        step = next_alert_action(found, before, now)
        if found is not None:
            if before is None:
                before = IssueState(now)
                told = []
            said = step != "wait"
            told += [now] if said else []
            before = IssueState(
                now,
                found if said else before.reported_severity,
                now if said else before.last_alert_ms,
                before.alert_count + said,
            )
            assert before.last_alert_ms is not None
        elif step == "over":
            ends.append(now)
            before = None
        assert len(told) <= 2 * MAX_ALERTS
        assert sum(now - one < REMINDER_INTERVAL_MS for one in told) <= 3
    assert all(b - a > RESOLVE_AFTER_MS for a, b in pairwise(ends))


def test_a_trouble_is_one_harmless_line() -> None:
    """CHECK-6: whatever a check says."""
    said = validate_issue(HealthIssue("a/b", "warn", "two\nlines\x1b[31m\u202e " + "x" * 1000))
    assert said.text.startswith("two lines?[31m? xx")
    assert len(said.text) == 300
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
def test_what_is_no_trouble_is_refused(key: str, severity: Severity, text: str) -> None:
    with pytest.raises(ValueError, match=r"key|severity|text"):
        validate_issue(HealthIssue(key, severity, text))
