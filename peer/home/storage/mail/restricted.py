"""Store restricted items, and each reader's place among the local ones.

A restricted item has the audience `all` in the table `item`, because it is listed and kept like a
publication. A local one has the state `restricted`, so it never awaits a page of the feed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.home.storage import state_keys
from peer.home.storage.database import NEXT_ITEM_ID_SQL, Database, Store
from peer.home.storage.key_value import KeyValueStore
from peer.home.storage.mail.erasures import strip_content
from peer.home.storage.mail.sent import SentStore

if TYPE_CHECKING:
    from soma_protocol.messages import Item


class RestrictedStore(Store):
    """The restricted rows of the table `item`. Writes require a transaction."""

    def __init__(self, db: Database) -> None:
        super().__init__(db)
        self._state = KeyValueStore(db)

    def add_own(self, item: Item, now_ms: int) -> None:
        """Store an item of the local peer."""
        row_id = self._db.read_int(f"SELECT {NEXT_ITEM_ID_SQL}")
        SentStore(self._db).add([item], "all", now_ms, state="restricted")
        self._state.put(state_keys.LAST_RESTRICTED_ROW_ID, row_id)

    def add_received(self, item: Item, wrapper_id: str, stream_row_id: int | None = None) -> bool:
        """Store an item under a stream's key, or else its wrapper's. Return whether it is new."""
        head = item.head
        return bool(
            self._db.write(
                "INSERT OR IGNORE INTO item (row_id, id, is_local, author, audience, kind, thread,"
                " auto, depth, understood, data, stream_row_id, state, stored_at, processed_at)"
                f" SELECT {NEXT_ITEM_ID_SQL}, ?, 0, ?, 'all', ?, ?, ?, ?, 1, ?,"
                " coalesce(?, stream_row_id), 'processed', stored_at, stored_at FROM item"
                " WHERE id = ?",
                item.id,
                head.author,
                head.kind,
                head.thread or head.re or item.id,
                int(head.auto),
                head.depth,
                item.data,
                stream_row_id,
                wrapper_id,
            )
        )

    def empty_wrapper(self, wrapper: Item) -> None:
        """Delete the content of a received wrapper, which an erasure would not reach."""
        sql = "UPDATE item SET data = ?, understood = 0 WHERE id = ?"
        self._db.write(sql, strip_content(wrapper.data), wrapper.id)

    def get(self, item_id: str) -> bytes | None:
        """Return a restricted item, even an erased one. An item from a feed is not restricted."""
        row = self._db.read_one(
            "SELECT data FROM item WHERE id = ? AND audience = 'all' AND seq IS NULL"
            " AND json_type(CAST(data AS TEXT), '$.restriction') = 'object'",
            item_id,
        )
        return None if row is None else bytes(row[0])

    def is_current(self, reader: str, stamp: str) -> bool:
        """Return whether `take_new` would return nothing."""
        last_row_id = self._state.get(state_keys.LAST_RESTRICTED_ROW_ID)
        position = self._state.get(state_keys.COPY_POSITION[reader])
        return not last_row_id or position == f"{stamp} {last_row_id}"

    def take_new(self, reader: str, stamp: str) -> list[bytes]:
        """Return the local items since the last call for a reader, or all if its stamp changed."""
        key = state_keys.COPY_POSITION[reader]
        earlier_stamp, _, row_id = (self._state.get(key) or "").partition(" ")
        self._state.put(key, f"{stamp} {self._state.get(state_keys.LAST_RESTRICTED_ROW_ID)}")
        rows = self._db.read(
            "SELECT data FROM item WHERE row_id > ? AND state = 'restricted' ORDER BY row_id",
            int(row_id) if earlier_stamp == stamp else 0,
        )
        return [row[0] for row in rows]

    def list_received(self) -> list[tuple[str, str, bytes]]:
        """Return the author, key and data of others' restricted knowledge, oldest first."""
        return self._db.read(
            "SELECT item.author, incoming_stream.key, item.data FROM node"
            " CROSS JOIN item ON item.id = node.id"
            " JOIN incoming_stream ON incoming_stream.row_id = item.stream_row_id"
            " WHERE node.audience = 'restricted' AND item.state = 'processed' ORDER BY node.row_id"
        )

    def count_expired(self) -> int:
        """Count the wrappers that their readers did not fetch in time."""
        return self._db.read_int(
            "SELECT count(*) FROM item WHERE is_local = 1 AND state = 'expired' AND kind = 'copies'"
        )
