"""Record which items have crossed between clusters, and in which relays.

A *relay* is an item in which a bridge wraps items from another cluster. A forwarded item is
identified by its id, whichever bridges forward it and however often.
"""

from __future__ import annotations

from collections.abc import Iterable

from peer.home.storage.database import Database, Store

WITHDRAWN_RELAY = "withdrawn"  # Replaces a withdrawn relay's id once `collect_orphans` has seen it.
_COPY_WITH_RELAY = (
    "INSERT OR REPLACE INTO forwarded_item SELECT id, ?, bridge, source, key,"
    " coalesce(?, day) FROM forwarded_item"
)
BUDGET_DAYS = 7  # A budget counts today and this many days before.
ACTIVE_RELAY_SQL = f"relay NOT IN ('', '{WITHDRAWN_RELAY}')"


class RelayStore(Store):
    """The tables `forwarded_item` and `forward_count`. Writes require a transaction."""

    def record_forwarded(
        self, ids: Iterable[str], key: str, relay_id: str, bridge: str, source: str, day: int
    ) -> None:
        """Record that items arrived from another cluster in a relay (a bridge's wrapper item).

        Args:
            ids: The ids of the items.
            key: The key with which their author signed them.
            relay_id: The id of the relay item.
            bridge: The full address of the relay's author.
            source: The cluster that they were forwarded from.
            day: The home's age in days.
        """
        ids = set(ids)
        if source:  # Direct mail has none.
            sql = "SELECT DISTINCT id FROM forwarded_item WHERE +bridge = ? AND day >= ?"
            charged = self._db.read_batched(
                f"{sql} AND id IN (:batch)", ids, bridge, day - BUDGET_DAYS
            )
            self.charge(bridge, source, day, len(ids) - len(list(charged)))
        self._db.write_many(
            "INSERT OR IGNORE INTO forwarded_item VALUES (?, ?, ?, ?, ?, ?)",
            [(item_id, relay_id, bridge, source, key, day) for item_id in ids],
        )

    def charge(self, bridge: str, source: str, day: int, count: int) -> None:
        """Add a number of items, which may be negative, to a bridge's count for a day."""
        where = "WHERE bridge = ?1 AND source = ?2 AND day"
        update = f"UPDATE forward_count SET count = max(count + ?4, 0) {where} = ?3"
        if not self._db.write(update, bridge, source, day, count):
            self._db.write(
                f"DELETE FROM forward_count {where} < ?3", bridge, source, day - BUDGET_DAYS
            )
            self._db.write(
                "INSERT INTO forward_count VALUES (?, ?, ?, max(?, 0))", bridge, source, day, count
            )

    def list_outgoing_relays(self, item_id: str) -> list[tuple[str, int | None, int | None]]:
        """Return the wrappers (relays) in which a message to another cluster was given to bridges.

        Returns:
            Tuples of the bridge's address and the times of writing and acknowledgement, if any.
        """
        return self._db.read(
            "SELECT item.audience, delivered_at, acknowledged_at FROM item LEFT JOIN outgoing_page"
            " USING (epoch, audience, seq) WHERE item.thread = ? AND item.thread <> item.id"
            " AND item.kind = 'relay' AND item.is_local = 1 ORDER BY item.row_id",
            item_id,
        )

    def collect_orphans(self, day: int) -> list[str]:
        """Return the ids of the forwarded items that all bridges took back since the last call.

        Their records are kept with `day`, the home's age, so that a bridge can bring them again,
        and they are not treated as new then.
        """
        rows = self._db.read(
            "SELECT DISTINCT id FROM forwarded_item AS withdrawn WHERE relay = '' AND NOT EXISTS"
            f" (SELECT 1 FROM forwarded_item WHERE id = withdrawn.id AND {ACTIVE_RELAY_SQL})"
            " ORDER BY id"
        )
        self._db.write(f"{_COPY_WITH_RELAY} WHERE relay = ''", WITHDRAWN_RELAY, day)
        self._db.write("DELETE FROM forwarded_item WHERE relay = ''")
        return [row[0] for row in rows]

    def list_first_relays(self, item_id: str) -> list[bytes]:
        """Return the first encoded wrapper (relay) in which each bridge brought an item, in order.

        The result is empty for an item from the local cluster.
        """
        rows = self._db.read(
            "SELECT item.data, min(item.row_id) FROM forwarded_item JOIN item"
            " ON item.id = forwarded_item.relay WHERE forwarded_item.id = ? GROUP BY bridge"
            " ORDER BY 2",
            item_id,
        )
        return [bytes(row[0]) for row in rows]

    def requeue_rejected(self) -> None:
        """Queue the relays that were rejected under LINK-12 or LINK-27 for another attempt.

        A newcomer reads everything that a bridge has ever forwarded, which may exceed its budget.
        A roster may arrive later than the key that it lists.
        """
        if self._db.write("DELETE FROM quarantine WHERE rule IN ('LINK-12', 'LINK-27')"):
            self._db.write(
                "UPDATE item SET state = 'new', processed_at = NULL WHERE kind = 'relay'"
                " AND is_local = 0 AND audience = 'all' AND state = 'processed' AND understood = 1"
                " AND id NOT IN (SELECT relay FROM forwarded_item)"
            )


def withdraw_relay(db: Database, relay_id: str) -> None:
    """Record that a bridge erased a relay, its wrapper for items from another cluster.

    Must be called inside a transaction.

    The items in it are kept until a tick has checked whether another bridge forwarded them too.
    """
    db.write(f"{_COPY_WITH_RELAY} WHERE relay = ?", "", None, relay_id)
    db.write("DELETE FROM forwarded_item WHERE relay = ?", relay_id)
