"""Store the local peer's ongoing health issues, which are its failed self-checks.

An issue is stored from the tick that detects it until its resolution has been announced. The
alerting rules are in `soma_protocol.health_issues`.
"""

from __future__ import annotations

from typing import NamedTuple

from peer.storage.database import Database
from soma_protocol.health_issues import HealthIssue, IssueState
from soma_protocol.messages import Severity


class StoredHealthIssue(NamedTuple):
    """An ongoing health issue and its alert history. Times are the home's age.

    Attributes:
        key: The issue's identifier.
        severity: Its current severity.
        text: Its description.
        fix: The suggested remedy.
        since_ms: When it was first detected.
        last_seen_ms: When it was last detected.
        alert: The id of the first alert about it, or None if none has been sent.
        worst: The severity in the latest alert.
        reported_ms: When the latest alert was sent.
        times: The number of alerts sent.
    """

    key: str
    severity: Severity
    text: str
    fix: str
    since_ms: int
    last_seen_ms: int
    alert: str | None
    worst: Severity
    reported_ms: int | None
    times: int

    @property
    def issue_state(self) -> IssueState:
        """The fields that the alerting rules need."""
        return IssueState(self.last_seen_ms, self.worst, self.reported_ms, self.times)


class HealthIssueStore:
    """Ongoing health issues, in the table `trouble`. Writes require a transaction."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def list_all(self) -> list[StoredHealthIssue]:
        """Return all ongoing health issues, oldest first."""
        rows = self._db.read_cached(
            "SELECT key, severity, text, mend, since, seen, alert, worst, told, times FROM trouble"
            " ORDER BY since, key"
        )
        return [StoredHealthIssue(*row) for row in rows]

    def record(self, issue: HealthIssue, age_ms: int) -> None:
        """Record that a health issue was detected, for the first time or again."""
        self._db.write(
            "INSERT INTO trouble (key, severity, text, mend, since, seen)"
            " VALUES (?1, ?2, ?3, ?4, ?5, ?5) ON CONFLICT (key) DO UPDATE SET"
            " severity = ?2, text = ?3, mend = ?4, seen = ?5",
            issue.key,
            issue.severity,
            issue.text,
            issue.remedy,
            age_ms,
        )

    def mark_reported(self, key: str, alert_id: str, age_ms: int) -> None:
        """Record that an alert about a health issue was sent at its current severity.

        Args:
            key: The issue's key.
            alert_id: The alert's item id. Only the first one is kept.
            age_ms: The home's age.
        """
        self._db.write(
            "UPDATE trouble SET alert = coalesce(alert, ?), worst = severity, told = ?,"
            " times = times + 1 WHERE key = ?",
            alert_id,
            age_ms,
            key,
        )

    def delete(self, key: str) -> None:
        """Delete a resolved health issue."""
        self._db.write("DELETE FROM trouble WHERE key = ?", key)
