"""Alerting rules for a peer's own health issues: when to alert, remind and resolve.

A new issue causes one alert, and so does a rise in severity. An open issue is repeated daily, up to
`MAX_ALERTS` times. It is reported as resolved once, after it has been absent for an hour, so a
flapping issue does not flood other peers. Times are the home's monotonic age in milliseconds.
"""

from __future__ import annotations

import re
from typing import Final, Literal

from soma_protocol import DAY_MS, HOUR_MS, limits
from soma_protocol.messages import Severity
from soma_protocol.records import record

REMINDER_INTERVAL_MS: Final = DAY_MS
RESOLVE_AFTER_MS: Final = HOUR_MS
MAX_ALERTS: Final = 8  # The first alert and seven reminders.
MAX_TEXT_CHARS: Final = 300
SEVERITY_RANK: Final[dict[Severity, int]] = {"info": 0, "warn": 1, "critical": 2}
_match_issue_key = re.compile(r"[a-z0-9][a-z0-9._/-]*\Z").match

AlertAction = Literal["alert", "escalate", "remind", "resolve", "wait"]


@record
class HealthIssue:
    """A problem that a health check found on the local peer.

    Attributes:
        key: An identifier that stays the same for as long as the issue lasts.
        severity: `warn` or `critical`.
        text: The description, which is published to all peers.
        remedy: How to fix it, which is shown only to the local user.
    """

    key: str
    severity: Severity
    text: str
    remedy: str = ""


@record
class IssueState:
    """The alert history of one health issue.

    Attributes:
        last_seen_ms: The home's age when a check last found the issue.
        reported_severity: The highest severity that was published.
        last_alert_ms: The home's age at the last alert, or None if none could be sent yet.
        alert_count: The number of alerts sent.
    """

    last_seen_ms: int
    reported_severity: Severity = "info"
    last_alert_ms: int | None = None
    alert_count: int = 0


def validate_issue(issue: HealthIssue) -> HealthIssue:
    """Validate a health issue and return it with its text sanitized to one line.

    Raises:
        ValueError: The severity or key is invalid, or the text is empty.
    """
    if issue.severity not in ("warn", "critical"):
        raise ValueError(f"invalid health issue severity {issue.severity!r}; use warn or critical")
    if not _match_issue_key(issue.key) or len(issue.key) > limits.word_chars_max:
        raise ValueError(
            f"invalid health issue key {issue.key[:80]!r}; use up to {limits.word_chars_max} "
            "characters from a-z, 0-9 and . _ / -, starting with a letter or digit"
        )
    text = sanitize_issue_text(issue.text)
    if not text:
        raise ValueError("a health issue needs a non-empty text")
    return HealthIssue(issue.key, issue.severity, text, issue.remedy)


def sanitize_issue_text(text: str) -> str:
    """Reduce a text to one printable line of at most `MAX_TEXT_CHARS` characters."""
    line = " ".join(text.split())
    return "".join(char if char.isprintable() else "?" for char in line)[:MAX_TEXT_CHARS]


def next_alert_action(
    severity: Severity | None, state: IssueState | None, now_ms: int
) -> AlertAction:
    """Decide whether a health issue needs an alert, a reminder or a resolution now.

    Args:
        severity: The issue's current severity, or None if the check no longer finds it.
        state: Its alert history, or None if it is new.
        now_ms: The home's age.

    Returns:
        `alert` for the first alert, `escalate` if the severity rose, `remind`, `resolve` or `wait`.
    """
    if severity is None:
        return (
            "resolve"
            if state is None or now_ms - state.last_seen_ms >= RESOLVE_AFTER_MS
            else "wait"
        )
    if state is None or state.last_alert_ms is None:
        return "alert"
    if SEVERITY_RANK[severity] > SEVERITY_RANK[state.reported_severity]:
        return "escalate"
    reminder_due = now_ms - state.last_alert_ms >= REMINDER_INTERVAL_MS
    return "remind" if reminder_due and state.alert_count < MAX_ALERTS else "wait"
