"""Record which items have crossed between clusters, and in which relays.

A *relay* is an item in which a bridge wraps items from another cluster. A forwarded item is
identified by its id, whichever bridges forward it and however often.
"""

from __future__ import annotations

from collections.abc import Iterable

from peer.home.storage.database import Database, Store

WITHDRAWN_RELAY = "withdrawn"  # Replaces a withdrawn relay's id once `collect_orphans` has seen it.
_COPY_WITH_RELAY = (
    "INSERT OR IGNORE INTO forwarded_item SELECT id, ?, bridge, source, key, day"
    " FROM forwarded_item"
)
ACTIVE_RELAY_SQL = f"relay NOT IN ('', '{WITHDRAWN_RELAY}')"


class RelayStore(Store):
    """The table `forwarded_item`. Writes require a transaction."""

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
        self._db.write_many(
            "INSERT OR IGNORE INTO forwarded_item VALUES (?, ?, ?, ?, ?, ?)",
            [(item_id, relay_id, bridge, source, key, day) for item_id in ids],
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

    def collect_orphans(self) -> list[str]:
        """Return the ids of the forwarded items that all bridges took back since the last call.

        Their records are kept, so they still count against the bridge's quota and are not treated
        as new if they arrive again.
        """
        rows = self._db.read(
            "SELECT DISTINCT id FROM forwarded_item AS withdrawn WHERE relay = '' AND NOT EXISTS"
            f" (SELECT 1 FROM forwarded_item WHERE id = withdrawn.id AND {ACTIVE_RELAY_SQL})"
            " ORDER BY id"
        )
        self._db.write(f"{_COPY_WITH_RELAY} WHERE relay = ''", WITHDRAWN_RELAY)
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
    db.write(f"{_COPY_WITH_RELAY} WHERE relay = ?", "", relay_id)
    db.write("DELETE FROM forwarded_item WHERE relay = ?", relay_id)
