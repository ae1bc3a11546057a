"""Store the wake-ups of sessions, and the decision about each of their causes.

`peer.coding.sessions.runtime.waking` makes the decisions. Times are wall-clock milliseconds,
except for `age_ms`.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import Literal

from peer.coding.sessions.storage.agent_sessions import SessionEventStore
from peer.home.storage.database import Database, Store
from peer.home.storage.mail.message_events import (
    CONTINUED,
    WAKE_FAILED,
    WITHHELD,
    WOKEN,
)
from soma_protocol.records import NamedTuple

END_OF_TURN = "end-of-turn"  # The mechanism that continues a turn instead of starting one.
WakeState = Literal["pending", "confirmed", "failed"]


class StoredWake(NamedTuple):
    """An attempt to start or continue a turn of a session.

    Attributes:
        id: The row id.
        session_id: The session, or 0 for an agent that is not a registered session.
        mechanism: The name of the wake-up mechanism.
        wake_depth: The depth of the messages that are sent in the resulting turn.
        sent_at: When the notice was issued.
        state: `pending`, `confirmed` once a turn began, or `failed`.
    """

    id: int
    session_id: int
    mechanism: str
    wake_depth: int
    sent_at: int
    state: WakeState


class WakeDecision(NamedTuple):
    """The latest decision on whether a message or an update wakes a session.

    Attributes:
        cause: The item id, or `Update.cause`.
        session_id: The session, or 0 for an agent that is not a registered session.
        wake_id: The wake-up that it is part of, or None if it was withheld.
        withheld: The reason why it was withheld, or None.
        reported: 1 if the reason has been shown in the agent program, or the notice quotes it.
    """

    cause: str
    session_id: int
    wake_id: int | None
    withheld: str | None
    reported: int


_SELECT_WAKES = "SELECT id, session_id, mechanism, wake_depth, sent_at, state FROM agent_wake"
_SELECT_DECISIONS = "SELECT cause, session_id, wake_id, withheld, reported FROM agent_wake_cause"


class WakeStore(Store):
    """Wake-ups and their causes. Writes require a transaction."""

    def __init__(self, db: Database) -> None:
        super().__init__(db)
        self._events = SessionEventStore(db)

    def add(
        self, session_id: int, mechanism: str, wake_depth: int, now_ms: int, age_ms: int
    ) -> int:
        """Store a pending wake-up and return its id.

        Args:
            session_id: The session to wake.
            mechanism: The name of the wake-up mechanism.
            wake_depth: The depth of the messages that are sent in the resulting turn.
            now_ms: The wall-clock time.
            age_ms: The home's age.
        """
        return self._db.insert(
            "INSERT INTO agent_wake (session_id, mechanism, wake_depth, sent_at, age_ms)"
            " VALUES (?, ?, ?, ?, ?)",
            session_id,
            mechanism,
            wake_depth,
            now_ms,
            age_ms,
        )

    def get(self, wake_id: int) -> StoredWake | None:
        """Return a wake-up, or None if it is unknown."""
        row = self._db.read_one(f"{_SELECT_WAKES} WHERE id = ?", wake_id)
        return None if row is None else StoredWake(*row)

    def list_pending(self, session_id: int) -> list[StoredWake]:
        """Return a session's wake-ups that are neither confirmed nor failed, oldest first."""
        rows = self._db.read_cached(
            f"{_SELECT_WAKES} WHERE session_id = ? AND state = 'pending' ORDER BY id", session_id
        )
        return [StoredWake(*row) for row in rows]

    def has_any(self, session_id: int) -> bool:
        """Return whether a notice was ever issued to start a turn of a session."""
        sql = "SELECT 1 FROM agent_wake WHERE session_id = ? AND mechanism <> ? LIMIT 1"
        return self._db.read_one(sql, session_id, END_OF_TURN) is not None

    def settle(self, wake_id: int, state: WakeState, now_ms: int) -> bool:
        """Mark a wake-up as confirmed or failed, and return whether it was still pending."""
        wake = self.get(wake_id)
        if wake is None or wake.state != "pending":
            return False
        self._db.write("UPDATE agent_wake SET state = ? WHERE id = ?", state, wake_id)
        event = WAKE_FAILED
        if state == "confirmed":
            event = CONTINUED if wake.mechanism == END_OF_TURN else WOKEN
        for cause in sorted(self.list_causes(wake_id)):
            self._events.add(cause, event, wake.session_id, now_ms)
        return True

    def list_causes(self, wake_id: int) -> set[str]:
        """Return the causes of a wake-up."""
        rows = self._db.read("SELECT cause FROM agent_wake_cause WHERE wake_id = ?", wake_id)
        return {row[0] for row in rows}

    def mark_quoted(self, causes: Iterable[str], session_id: int) -> None:
        """Record that the notice of their wake-up quotes some causes in full."""
        sql = "UPDATE agent_wake_cause SET reported = 1 WHERE cause = ? AND session_id = ?"
        self._db.write_many(sql, [(cause, session_id) for cause in causes])

    def list_quoted(self, session_id: int) -> set[str]:
        """Return the causes that a session's notices have quoted in full."""
        sql = "SELECT cause FROM agent_wake_cause WHERE session_id = ? AND wake_id AND reported"
        return {row[0] for row in self._db.read(sql, session_id)}

    def count_since(self, age_ms: int) -> int:
        """Count the wake-ups of all sessions since the home had the given age."""
        return int(self._db.read("SELECT count(*) FROM agent_wake WHERE age_ms > ?", age_ms)[0][0])

    def add_causes(self, causes: Iterable[str], session_id: int, wake_id: int) -> None:
        """Record the causes of a wake-up, replacing earlier decisions about them.

        Args:
            causes: Item ids and the causes of updates.
            session_id: The session that is woken.
            wake_id: The wake-up.
        """
        self._db.write_many(
            "INSERT OR REPLACE INTO agent_wake_cause VALUES (?, ?, ?, NULL, 0)",
            [(cause, session_id, wake_id) for cause in causes],
        )

    def withhold(self, reasons: Mapping[str, str], session_id: int, now_ms: int) -> None:
        """Record why causes do not wake a session, replacing earlier decisions about them.

        Args:
            reasons: The reason for each cause.
            session_id: The session that is not woken.
            now_ms: The wall-clock time.
        """
        self._db.write_many(
            "INSERT OR REPLACE INTO agent_wake_cause VALUES (?, ?, NULL, ?, 0)",
            [(cause, session_id, reason) for cause, reason in reasons.items()],
        )
        for cause, reason in reasons.items():
            self._events.add(cause, WITHHELD, session_id, now_ms, reason)

    def list_withheld(self) -> list[WakeDecision]:
        """Return the decisions that withheld a cause, except those about read messages."""
        rows = self._db.read_cached(
            f"{_SELECT_DECISIONS} WHERE withheld IS NOT NULL"
            " AND NOT EXISTS (SELECT 1 FROM item WHERE id = cause AND read_at IS NOT NULL)"
        )
        return [WakeDecision(*row) for row in rows]

    def list_used_causes(self, session_id: int) -> set[str]:
        """Return the causes of a session's wake-ups, except those of failed ones."""
        rows = self._db.read_cached(
            "SELECT cause FROM agent_wake_cause AS decision JOIN agent_wake"
            " ON id = decision.wake_id WHERE decision.session_id = ? AND state <> 'failed'",
            session_id,
        )
        return {row[0] for row in rows}

    def mark_reported(self, session_id: int) -> None:
        """Record that a session's user has been shown the reasons for its withheld wake-ups."""
        self._db.write(
            "UPDATE agent_wake_cause SET reported = 1 WHERE session_id = ?"
            " AND withheld IS NOT NULL",
            session_id,
        )

    def prune(self, before_age_ms: int, kept_causes: Container[str] = ()) -> None:
        """Delete the decisions about causes that are gone, and old wake-ups without causes."""
        others = self._db.read(
            "SELECT cause FROM agent_wake_cause WHERE cause NOT IN (SELECT id FROM item)"
        )
        self._db.write_many(
            "DELETE FROM agent_wake_cause WHERE cause = ?",
            [(cause,) for (cause,) in others if cause not in kept_causes],
        )
        self._db.write(
            "DELETE FROM agent_wake WHERE age_ms < ?"
            " AND id NOT IN (SELECT wake_id FROM agent_wake_cause WHERE wake_id IS NOT NULL)",
            before_age_ms,
        )
