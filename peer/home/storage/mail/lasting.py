"""Find the published items that do not expire with age, and queue local ones for renewal.

An item is *lasting* if it is an insight, an opinion or retraction about one, an erasure, a relay
that forwards any of these, a proposal or a vote. A retracted item is not lasting. Its retraction
is, because a member that was offline may still hold the item. `peer.bus.delivery.renewal` keeps
lasting items in the feed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

from peer.home.extension_points import list_kinds_with
from peer.home.storage.database import Store
from peer.home.storage.lasting_sql import LASTING_KIND_SQL, LASTING_NODE_SQL, build_withdrawn_sql
from peer.home.storage.mail.retention import RetentionStore

LASTING_KINDS = (
    "insight",
    "endorsement",
    "dispute",
    "retraction",
    "erasure",
    "relay",
    *list_kinds_with("lasting"),
)
# Ranks of lasting items. If they do not all fit into a feed, higher ranks are dropped first.
WITHDRAWAL = 0
VALID = 1
OBSOLETE = 2  # A superseded insight is valid again if its successor is retracted.


_RANK_SQL = (
    f"CASE WHEN item.kind IN ('retraction', 'erasure') THEN {WITHDRAWAL}"
    f" WHEN item.kind = 'insight' AND ({build_withdrawn_sql('supersedes')}"
    " OR json_extract(CAST(item.data AS TEXT), '$.body.valid_until') <= ?1)"
    f" THEN {OBSOLETE} ELSE {VALID} END"
)


class LastingItem(NamedTuple):
    """A lasting item that the local peer published.

    Attributes:
        row_id: The item's row id.
        size_bytes: The size of the encoded item.
        rank: `WITHDRAWAL`, `VALID` or `OBSOLETE`.
        page_id: The row id of its feed page, or None if that page was deleted.
    """

    row_id: int
    size_bytes: int
    rank: int
    page_id: int | None


class LastingStore(Store):
    """The local peer's lasting items. Writes require a transaction."""

    def list_published(self, now_ms: int, linked_clusters: Collection[str]) -> list[LastingItem]:
        """Return the local peer's lasting items by rank, and newest first within a rank.

        Args:
            now_ms: The wall-clock time, which decides whether an insight has expired.
            linked_clusters: The clusters from which the local peer may still forward items.
        """
        sources = ", ".join(f"?{index + 2}" for index in range(len(linked_clusters)))
        rows = self._db.read(
            f"SELECT item.row_id, length(item.data), {_RANK_SQL}, outgoing_page.row_id FROM item"
            " LEFT JOIN node ON node.id = item.id LEFT JOIN outgoing_page"
            " ON outgoing_page.epoch = item.epoch AND outgoing_page.audience = 'all'"
            " AND outgoing_page.seq = item.seq WHERE item.is_local = 1 AND item.audience = 'all'"
            f" AND item.state = 'paged' AND (item.kind = 'erasure' OR {LASTING_KIND_SQL}"
            f" OR {LASTING_NODE_SQL}"
            " OR (item.kind = 'relay' AND EXISTS (SELECT 1 FROM forwarded_item JOIN node"
            " ON node.id = forwarded_item.id WHERE forwarded_item.relay = item.id"
            f" AND source IN ({sources}) AND {LASTING_NODE_SQL}))) ORDER BY 3, item.row_id DESC",
            now_ms,
            *linked_clusters,
        )
        return [LastingItem(*row) for row in rows]

    def requeue(self, row_ids: Iterable[int]) -> None:
        """Queue published items for a new page. They keep their ids and cannot be cancelled."""
        self._db.write_many(
            "UPDATE item SET state = 'waiting', epoch = NULL, seq = NULL, position = NULL"
            " WHERE row_id = ? AND state = 'paged'",
            [(row_id,) for row_id in row_ids],
        )

    def has_item(self, item_id: str) -> bool:
        """Return whether the home has a record of an item, even an erased or cancelled one."""
        return self._db.read_one("SELECT 1 FROM item WHERE id = ?", item_id) is not None

    def mark_recovered(self, item_id: str, key: str) -> None:
        """Record that a queued local item came from a page that this home did not sign itself.

        Args:
            item_id: The item's id.
            key: The key that signed that page.
        """
        self._db.write("UPDATE item SET position = NULL WHERE id = ?", item_id)
        self._db.write("INSERT OR IGNORE INTO recovered_item VALUES (?, ?)", item_id, key)

    def discard_recovered(self, key: str, now_ms: int) -> int:
        """Delete the items recovered under a key, except withdrawals; return their number."""
        rows = self._db.read(
            "SELECT id FROM recovered_item JOIN item USING (id) WHERE key = ?"
            " AND kind NOT IN ('retraction', 'erasure')",
            key,
        )
        for (item_id,) in rows:
            self._db.write(
                "UPDATE item SET state = 'waiting' WHERE id = ? AND state = 'paged'", item_id
            )
            RetentionStore(self._db).cancel_item(item_id, now_ms)
        self._db.write("DELETE FROM recovered_item WHERE key = ?", key)
        return len(rows)

    def list_recovery_keys(self) -> list[str]:
        """Return the keys that signed the pages from which items were recovered."""
        return [row[0] for row in self._db.read_cached("SELECT DISTINCT key FROM recovered_item")]
