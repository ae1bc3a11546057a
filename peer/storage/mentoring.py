"""Who guides whom: what others are to this peer, mentor or mentee, and how messages change it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from soma_protocol.mentoring import Mentorship, apply_message, apply_timeouts

if TYPE_CHECKING:
    from peer.storage import Home
    from peer.storage.database import Database
    from soma_protocol.messages import Item


class MentoringStore:
    """The table `mentoring`. Writers stand inside a transaction."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def list_all(self) -> list[Mentorship]:
        """Every tie as it was written, by peer and role."""
        rows = self._db.read_cached(
            "SELECT peer, role, state, since_ms, item FROM mentoring ORDER BY peer, role"
        )
        return [Mentorship(*row) for row in rows]

    def put(self, relation: Mentorship) -> None:
        """From now on it stands so."""
        self._db.write(
            "INSERT INTO mentoring (peer, role, state, since_ms, item) VALUES (?, ?, ?, ?, ?)"
            " ON CONFLICT (peer, role) DO UPDATE SET state = excluded.state,"
            " since_ms = excluded.since_ms, item = excluded.item",
            *(relation.peer, relation.role, relation.state, relation.since_ms, relation.item),
        )


def list_current_relations(home: Home, lived_ms: int) -> list[Mentorship]:
    """What others are to this peer now, by what its home has lived."""
    return [apply_timeouts(tie, lived_ms) for tie in home.mentoring.list_all()]


def get_mentoring_roles(home: Home, lived_ms: int) -> dict[str, str]:
    """By full address what others are to this peer now: mentor, mentee or asked."""
    return {
        tie.peer: "asked" if tie.state == "asked" else tie.role
        for tie in list_current_relations(home, lived_ms)
        if tie.state in ("asked", "active")
    }


def apply_mentoring_message(
    home: Home, other: str, message: Item, lived_ms: int, *, is_local: bool
) -> None:
    """What a message between this peer and another one changes; inside a transaction."""
    for tie in apply_message(
        list_current_relations(home, lived_ms), other, message, lived_ms, outgoing=is_local
    ):
        home.mentoring.put(tie)
