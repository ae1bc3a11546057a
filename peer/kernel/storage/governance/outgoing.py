"""Hold, release and count outgoing items as the charter demands.

An item that awaits approval has the state `held` and is never put into a page. It becomes
`waiting` only in the transaction that closes its request.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from peer.kernel.storage.database import Store


class UnpagedItem(NamedTuple):
    """An outgoing item that has never been put into a page, so no other peer has seen it."""

    id: str
    audience: str
    data: bytes
    due_ms: int | None


class OutgoingStore(Store):
    """Items that are in no page yet, and the table `action_count`. Writes need a transaction."""

    def is_awaited(self, digest: str) -> bool:
        """Return whether an open request waits for a decision about a digest."""
        sql = "SELECT 1 FROM approval WHERE state = 'open' AND digest = ?"
        return self._db.read_one(sql, digest) is not None

    def list_unpaged(self) -> list[UnpagedItem]:
        """Return the outgoing items that await their first page, excluding requeued ones."""
        rows = self._db.read(
            "SELECT id, audience, data, due_ms FROM item WHERE state = 'waiting' AND is_local = 1"
            " AND position IS NOT NULL ORDER BY row_id"
        )
        return [UnpagedItem(*row) for row in rows]

    def hold_item(self, item_id: str) -> None:
        """Hold a queued item for approval, and remove it from the knowledge graph meanwhile."""
        from peer.kernel.storage.knowledge.graph import remove_node  # Deferred: rarely needed.

        sql = "UPDATE item SET state = 'held' WHERE id = ? AND state = 'waiting'"
        if self._db.write(sql, item_id):
            remove_node(self._db, item_id)

    def release_item(self, item_id: str) -> bool:
        """Queue a held item, and return whether it was held."""
        sql = "UPDATE item SET state = 'waiting' WHERE id = ? AND state = 'held'"
        return self._db.write(sql, item_id) > 0

    def drop_item(self, item_id: str) -> None:
        """Drop an item, unless it has already been sent."""
        from peer.kernel.storage.knowledge.graph import remove_node

        sql = "UPDATE item SET state = 'dropped' WHERE id = ? AND state IN ('held', 'waiting')"
        if self._db.write(sql, item_id):
            remove_node(self._db, item_id)

    def is_superseded(self, item_id: str) -> bool:
        """Return whether the local peer has written an insight that replaces one of its own."""
        sql = (
            "SELECT 1 FROM item WHERE row_id > (SELECT row_id FROM item WHERE id = ?1)"
            " AND is_local = 1 AND kind = 'insight' AND audience = 'all' AND EXISTS (SELECT 1"
            " FROM json_each(CAST(data AS TEXT), '$.body.supersedes') WHERE value = ?1)"
        )
        return self._db.read_one(sql, item_id) is not None

    def count_action(self, verdict: str, effect: str, kind: str) -> None:
        """Count a reportable or forbidden action for the next activity summary to stewards.

        Args:
            verdict: The policy's decision about the action.
            effect: The action, such as sending or publishing.
            kind: The kind of item involved.
        """
        self._db.write(
            "INSERT INTO action_count VALUES (?, ?, ?, 1) ON CONFLICT (verdict, effect, kind)"
            " DO UPDATE SET occurrences = occurrences + 1",
            verdict,
            effect,
            kind,
        )

    def list_action_counts(self) -> list[tuple[str, str, str, int]]:
        """Return (verdict, action, item kind, count) for actions not yet reported to stewards."""
        rows = self._db.read_cached(
            "SELECT verdict, effect, kind, occurrences FROM action_count"
            " ORDER BY verdict, effect, kind"
        )
        return [(row[0], row[1], row[2], row[3]) for row in rows]

    def clear_action_counts(self) -> None:
        """Reset the action counts after their summary (digest) has been sent to the stewards."""
        self._db.write("DELETE FROM action_count")

    def count_written(self, *, published: bool, since_ms: int, exclude: Iterable[str]) -> int:
        """Count the items that the local peer wrote recently, for rate limits.

        Args:
            published: Whether to count feed items rather than direct messages.
            since_ms: Only items written after this wall-clock time count.
            exclude: The item kinds that do not count.
        """
        return self._db.read_int(
            f"SELECT count(*) {self._build_written_clause(published, exclude)}", since_ms
        )

    def get_written_time_ms(
        self, *, published: bool, since_ms: int, exclude: Iterable[str], ordinal: int
    ) -> int | None:
        """Return the time at which one of the items counted by `count_written` was written.

        Args:
            published: Whether to consider feed items rather than direct messages.
            since_ms: Only items written after this wall-clock time count.
            exclude: The item kinds that do not count.
            ordinal: The item's position, starting at 1 for the oldest.

        Returns:
            The wall-clock time in milliseconds, or None if there are fewer items.
        """
        row = self._db.read_one(
            f"SELECT stored_at {self._build_written_clause(published, exclude)} ORDER BY "
            "stored_at LIMIT 1 OFFSET ?",
            since_ms,
            ordinal - 1,
        )
        return None if row is None else int(row[0])

    def _build_written_clause(self, published: bool, exclude: Iterable[str]) -> str:
        kinds = ", ".join(f"'{kind}'" for kind in sorted(exclude))
        return (
            "FROM item WHERE is_local = 1 AND stored_at > 0 AND stored_at > ?"
            f" AND kind NOT IN ({kinds}) AND audience {'=' if published else '<>'} 'all'"
            " AND audience <> author"
        )
