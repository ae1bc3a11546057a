"""Store the local peer's mentoring relations, and apply mentoring messages to them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.storage.database import Store
from soma_protocol.mentoring import Mentorship, apply_message, apply_timeouts

if TYPE_CHECKING:
    from soma_protocol.messages import Item


class MentoringStore(Store):
    """Mentoring relations, in the table `mentoring`. Writes require a transaction."""

    def list_all(self) -> list[Mentorship]:
        """Return all relations as stored, without applying timeouts, sorted by peer and role."""
        rows = self._db.read_cached(
            "SELECT peer, role, state, since_ms, item FROM mentoring ORDER BY peer, role"
        )
        return [Mentorship(*row) for row in rows]

    def put(self, relation: Mentorship) -> None:
        """Insert a mentoring relation, or replace the one with the same peer and role."""
        self._db.write(
            "INSERT INTO mentoring (peer, role, state, since_ms, item) VALUES (?, ?, ?, ?, ?)"
            " ON CONFLICT (peer, role) DO UPDATE SET state = excluded.state,"
            " since_ms = excluded.since_ms, item = excluded.item",
            relation.peer,
            relation.role,
            relation.state,
            relation.since_ms,
            relation.item,
        )

    def list_current(self, age_ms: int) -> list[Mentorship]:
        """Return the mentoring relations with timeouts applied, given the home's age."""
        return [apply_timeouts(relation, age_ms) for relation in self.list_all()]

    def get_roles(self, age_ms: int) -> dict[str, str]:
        """Return `mentor`, `mentee` or `asked` for each peer in a current relation, by address."""
        return {
            relation.peer: "asked" if relation.state == "asked" else relation.role
            for relation in self.list_current(age_ms)
            if relation.state in ("asked", "active")
        }

    def apply_message(self, other: str, message: Item, age_ms: int, *, is_local: bool) -> None:
        """Update the relations with a peer after a mentoring message was sent or received.

        Must be called inside a transaction.

        Args:
            other: The other peer's full address.
            message: The mentoring message.
            age_ms: The home's age.
            is_local: Whether the local peer sent the message.
        """
        for relation in apply_message(
            self.list_current(age_ms), other, message, age_ms, outgoing=is_local
        ):
            self.put(relation)
