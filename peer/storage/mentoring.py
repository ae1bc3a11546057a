"""Who guides whom: what others are to this peer, mentor or mentee, and how messages change it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from protocol.mentoring import Tie, after, now

if TYPE_CHECKING:
    from peer.storage import Home
    from peer.storage.database import Database
    from protocol.messages import Item


class Mentoring:
    """The table `mentoring`. Writers stand inside a transaction."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def all(self) -> list[Tie]:
        """Every tie as it was written, by peer and role."""
        rows = self._db.held(
            "SELECT peer, role, state, since_ms, item FROM mentoring ORDER BY peer, role"
        )
        return [Tie(*row) for row in rows]

    def put(self, tie: Tie) -> None:
        """From now on it stands so."""
        self._db.write(
            "INSERT INTO mentoring (peer, role, state, since_ms, item) VALUES (?, ?, ?, ?, ?)"
            " ON CONFLICT (peer, role) DO UPDATE SET state = excluded.state,"
            " since_ms = excluded.since_ms, item = excluded.item",
            *(tie.peer, tie.role, tie.state, tie.since_ms, tie.item),
        )


def ties(home: Home, lived_ms: int) -> list[Tie]:
    """What others are to this peer now, by what its home has lived."""
    return [now(tie, lived_ms) for tie in home.mentoring.all()]


def roles(home: Home, lived_ms: int) -> dict[str, str]:
    """By full address what others are to this peer now: mentor, mentee or asked."""
    return {
        tie.peer: "asked" if tie.state == "asked" else tie.role
        for tie in ties(home, lived_ms)
        if tie.state in ("asked", "active")
    }


def keep_mentoring(home: Home, other: str, message: Item, lived_ms: int, *, mine: bool) -> None:
    """What a message between this peer and another one changes; inside a transaction."""
    for tie in after(ties(home, lived_ms), other, message, lived_ms, mine=mine):
        home.mentoring.put(tie)
