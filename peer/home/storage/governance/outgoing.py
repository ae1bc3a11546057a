"""Hold, release and drop outgoing items as the charter demands.

An item that awaits approval has the state `held` and is never put into a page. It becomes
`waiting` only in the transaction that closes its approval.
"""

from __future__ import annotations

from typing import NamedTuple

from peer.home.storage.database import Store


class UnpagedItem(NamedTuple):
    """An outgoing item that has never been put into a page, so no other peer has seen it."""

    id: str
    audience: str
    data: bytes


class OutgoingStore(Store):
    """Items that are in no page yet. Writes need a transaction."""

    def is_awaited(self, digest: str) -> bool:
        """Return whether an open approval waits for a decision about a digest."""
        sql = "SELECT 1 FROM approval WHERE state = 'open' AND digest = ?"
        return self._db.read_one(sql, digest) is not None

    def list_unpaged(self) -> list[UnpagedItem]:
        """Return the outgoing items that await their first page, excluding requeued ones."""
        rows = self._db.read(
            "SELECT id, audience, data FROM item WHERE state = 'waiting' AND is_local = 1"
            " AND position IS NOT NULL ORDER BY row_id"
        )
        return [UnpagedItem(*row) for row in rows]

    def hold_item(self, item_id: str) -> None:
        """Hold a queued item for approval, and remove it from the knowledge graph meanwhile."""
        from peer.home.storage.nodes import NodeStore  # Deferred: rarely needed.

        sql = "UPDATE item SET state = 'held' WHERE id = ? AND state = 'waiting'"
        if self._db.write(sql, item_id):
            NodeStore(self._db).discard(item_id)

    def release_item(self, item_id: str) -> bool:
        """Queue a held item, and return whether it was held."""
        sql = "UPDATE item SET state = 'waiting' WHERE id = ? AND state = 'held'"
        return self._db.write(sql, item_id) > 0

    def drop_item(self, item_id: str) -> None:
        """Drop an item, unless it has already been sent."""
        from peer.home.storage.nodes import NodeStore

        sql = "UPDATE item SET state = 'dropped' WHERE id = ? AND state IN ('held', 'waiting')"
        if self._db.write(sql, item_id):
            NodeStore(self._db).discard(item_id)

    def is_superseded(self, item_id: str) -> bool:
        """Return whether the local peer has written an insight that replaces one of its own."""
        sql = (
            "SELECT 1 FROM item WHERE row_id > (SELECT row_id FROM item WHERE id = ?1)"
            " AND is_local = 1 AND kind = 'insight' AND audience = 'all' AND EXISTS (SELECT 1"
            " FROM json_each(CAST(data AS TEXT), '$.body.supersedes') WHERE value = ?1)"
        )
        return self._db.read_one(sql, item_id) is not None
