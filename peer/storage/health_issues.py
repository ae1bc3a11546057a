"""What this home remembers of its own peer's troubles; see `soma_protocol.health_issues` for the rules.

A trouble is here from the tick that found it until its end is told. Writers stand inside a
transaction.
"""

from __future__ import annotations

from typing import NamedTuple

from peer.storage.database import Database
from soma_protocol.health_issues import HealthIssue, IssueState
from soma_protocol.messages import Severity


class StoredHealthIssue(NamedTuple):
    """A row; times in ms that this home has lived, `alert` the id of what first told of it."""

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
        """What the rules ask for."""
        return IssueState(self.last_seen_ms, self.worst, self.reported_ms, self.times)


class HealthIssueStore:
    """The table `trouble`."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def list_all(self) -> list[StoredHealthIssue]:
        """Every trouble, the oldest first."""
        rows = self._db.read_cached(
            "SELECT key, severity, text, mend, since, seen, alert, worst, told, times FROM trouble"
            " ORDER BY since, key"
        )
        return [StoredHealthIssue(*row) for row in rows]

    def record(self, issue: HealthIssue, now_ms: int) -> None:
        """It was found, first or still."""
        self._db.write(
            "INSERT INTO trouble (key, severity, text, mend, since, seen)"
            " VALUES (?1, ?2, ?3, ?4, ?5, ?5) ON CONFLICT (key) DO UPDATE SET"
            " severity = ?2, text = ?3, mend = ?4, seen = ?5",
            *(issue.key, issue.severity, issue.text, issue.remedy, now_ms),
        )

    def mark_reported(self, key: str, alert_id: str, now_ms: int) -> None:
        """Others were told, as it is now; `alert` is kept where it was the first."""
        self._db.write(
            "UPDATE trouble SET alert = coalesce(alert, ?), worst = severity, told = ?,"
            " times = times + 1 WHERE key = ?",
            *(alert_id, now_ms, key),
        )

    def delete(self, key: str) -> None:
        """It is over."""
        self._db.write("DELETE FROM trouble WHERE key = ?", key)
