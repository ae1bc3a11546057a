"""Store the problems that the user should know about, from failed health checks to outages.

A problem is identified by its kind, author and subject, so it is opened only once, and it stays
open until it is resolved. `peer.interfaces.views.action_items` shows the open ones, and
`peer.trust.governance.escalations` reports the critical ones to the stewards.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from typing import TYPE_CHECKING, Any

from peer.home.storage.database import Store
from soma_protocol import DAY_MS
from soma_protocol.records import NamedTuple
from soma_protocol.remote_text import RemoteText

if TYPE_CHECKING:
    from soma_protocol.health_issues import IssueState
    from soma_protocol.messages import Severity


OUTAGE_REMEDY = "find the cause with `peer doctor`"
HISTORY_DAYS = 90
# Problems of these kinds expire, because there may never be an event that resolves them.
_LIFETIME_DAYS: dict[str, int] = {
    "auto_send_limit": 1,
    "denied_command": 1,
    "denied_item": HISTORY_DAYS,
    "discarded_items": HISTORY_DAYS,
    "expired_messages": HISTORY_DAYS,
    "forbidden_item": HISTORY_DAYS,
    "merge_mismatch": 7,
    "message": HISTORY_DAYS,
    "new_member": 1,
    "upgraded": 7,
}


class Problem(NamedTuple):
    """A condition that the user should know about.

    Attributes:
        author: The address of the peer whose words the text quotes, or "" for a local problem.
        subject: Distinguishes the problems of one kind, such as by a peer's name.
        severity: `info`, `warn`, or `critical` if a person has to act.
        text: The description, which is a `RemoteText` if the problem has an author.
        since_ms: The wall-clock time at which it was opened.
        item: The id of the item that the text quotes, or of a health check's first alert.
        resolved_at: The wall-clock time at which it was resolved.
        last_seen_ms: For a health check, the home's age when it last failed. It becomes None once
            the resolution has been published.
        reported_severity: For a health check, the severity in the latest alert.
        last_alert_ms: For a health check, the home's age at the latest alert.
        alert_count: For a health check, the number of alerts.
    """

    kind: str
    author: str
    subject: str
    severity: Severity
    text: str | RemoteText
    remedy: str
    since_ms: int
    item: str | None
    resolved_at: int | None
    last_seen_ms: int | None
    reported_severity: Severity
    last_alert_ms: int | None
    alert_count: int

    @property
    def key(self) -> str:
        """The identifier by which escalations refer to the problem."""
        return ":".join(filter(None, (self.kind, self.author, self.subject)))


_SELECT = f"SELECT {', '.join(Problem._fields)} FROM problem"
_HEALTH_CHECK = "kind = 'health_check'"
_ORDER = "ORDER BY since_ms, kind, author, subject"


def _load_problem(row: Sequence[Any]) -> Problem:
    problem = Problem(*row)
    if problem.author and isinstance(problem.text, str):
        return problem._replace(text=RemoteText(problem.text, problem.author))
    return problem


class ProblemStore(Store):
    """Open and resolved problems, in the table `problem`. Writes require a transaction."""

    def open(
        self,
        kind: str,
        severity: Severity,
        text: str,
        remedy: str,
        now_ms: int,
        subject: str = "",
    ) -> bool:
        """Open a local problem unless it is already open, and return whether it is new.

        `now_ms` is the wall-clock time. `Problem` describes the other arguments.
        """
        if subject in self.get_subjects(kind):
            return False
        self.open_or_update(kind, severity, text, remedy, now_ms, subject)
        return True

    def open_or_update(
        self,
        kind: str,
        severity: Severity,
        text: str | RemoteText,
        remedy: str,
        now_ms: int,
        subject: str = "",
        *,
        item: str | None = None,
    ) -> None:
        """Open a problem, or replace the content of the open one.

        A new text resets the problem's time to the wall-clock time `now_ms`; a new severity alone
        does not. `Problem` describes the other arguments.
        """
        author = ""
        if isinstance(text, RemoteText):
            assert text.author, "an unverified text is quarantined instead"
            author, text = text.author, text.reveal()
        self._db.write(
            "INSERT INTO problem (kind, author, subject, severity, text, remedy, since_ms, item)"
            " VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8) ON CONFLICT (kind, author, subject) DO UPDATE"
            " SET severity = ?4, text = ?5, remedy = ?6, item = ?8, resolved_at = NULL,"
            " since_ms = CASE WHEN resolved_at IS NULL AND text = ?5 THEN since_ms ELSE ?7 END"
            " WHERE (severity, text, remedy, item, resolved_at) IS NOT (?4, ?5, ?6, ?8, NULL)",
            kind,
            author,
            subject,
            severity,
            text,
            remedy,
            now_ms,
            item,
        )

    def resolve(self, kind: str, now_ms: int, subject: str = "", author: str = "") -> None:
        """Resolve a problem at the wall-clock time `now_ms`, if it is open."""
        self._db.write(
            "UPDATE problem SET resolved_at = ?"
            " WHERE kind = ? AND author = ? AND subject = ? AND resolved_at IS NULL",
            now_ms,
            kind,
            author,
            subject,
        )

    def resolve_all(self, kind: str, now_ms: int, keep: Container[str] = ()) -> None:
        """Resolve the open problems of a kind, except those whose subject is in `keep`."""
        for problem in self.list_open(kind):
            if problem.subject not in keep:
                self.resolve(kind, now_ms, problem.subject, problem.author)

    def list_open(self, *kinds: str) -> list[Problem]:
        """Return the open problems of the given kinds, or of all kinds, oldest first."""
        rows = self._db.read_cached(f"{_SELECT} WHERE resolved_at IS NULL {_ORDER}")
        return [_load_problem(row) for row in rows if not kinds or row[0] in kinds]

    def get_subjects(self, kind: str) -> set[str]:
        """Return the subjects of the open problems of a kind."""
        return {problem.subject for problem in self.list_open(kind)}

    def list_since(self, since_ms: int) -> list[Problem]:
        """Return the problems opened since a wall-clock time, resolved or not, oldest first."""
        rows = self._db.read(f"{_SELECT} WHERE since_ms >= ? {_ORDER}", since_ms)
        return [_load_problem(row) for row in rows]

    def prune(self, now_ms: int) -> None:
        """Delete the problems that were resolved long ago, and resolve the expired ones."""
        self._db.write(
            "DELETE FROM problem WHERE resolved_at < ? AND last_seen_ms IS NULL",
            now_ms - HISTORY_DAYS * DAY_MS,
        )
        for problem in self.list_open(*_LIFETIME_DAYS):
            if now_ms - problem.since_ms >= _LIFETIME_DAYS[problem.kind] * DAY_MS:
                self.resolve(problem.kind, problem.since_ms, problem.subject, problem.author)

    def get_outage(self) -> Problem | None:
        """Return the outage of the shared folder, which lasts until a tick succeeds, or None."""
        return next(iter(self.list_open("outage")), None)

    def record_outage(self, now_ms: int, error: str) -> None:
        """Start an outage of the shared folder, or update the ongoing one with the latest error."""
        outage = self.get_outage()
        since_ms = outage.since_ms if outage else now_ms
        self.open_or_update("outage", "warn", error, OUTAGE_REMEDY, since_ms)

    def get_failed_checks(self) -> dict[str, Problem]:
        """Return the health checks' problems by subject, until their resolution is published."""
        rows = self._db.read_cached(f"{_SELECT} WHERE {_HEALTH_CHECK} AND last_seen_ms IS NOT NULL")
        return {problem.subject: problem for problem in map(_load_problem, rows)}

    def save_alert_state(self, subject: str, state: IssueState) -> None:
        """Store the alert history of a health check's problem."""
        self._db.write(
            "UPDATE problem SET last_seen_ms = ?, reported_severity = ?, last_alert_ms = ?,"
            f" alert_count = ? WHERE {_HEALTH_CHECK} AND subject = ?",
            state.last_seen_ms,
            state.reported_severity,
            state.last_alert_ms,
            state.alert_count,
            subject,
        )

    def clear_alert_state(self, subject: str) -> None:
        """Forget the alerts about a health check's problem, so that a new failure alerts again."""
        self._db.write(
            f"UPDATE problem SET last_seen_ms = NULL WHERE {_HEALTH_CHECK} AND subject = ?", subject
        )
