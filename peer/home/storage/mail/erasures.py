"""Record the published items that their authors erased, and remove their content from the home.

Only its author can erase an item, and only a published one. The item's row keeps its id, author and
time, so that it is recognized if it arrives again. Its text is removed from every table, and so is
the salt with which a guess of the text could be confirmed. Pages in the shared folder are handled
by `peer.bus.delivery`.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

from peer.home.extension_points import list_hooks
from peer.home.storage import state_keys
from peer.home.storage.database import REPEAT_ERASURES_KEY, Store
from peer.home.storage.hooks import StorageHooks
from soma_protocol import canonical
from soma_protocol.messages import id_of_hash
from soma_protocol.page import ALL, erase_items

MAX_ERASURES_PER_AUTHOR = 20_000  # Further erasures from another peer are ignored.
_INSERT_ERASURE = "INSERT OR IGNORE INTO erased_item VALUES (?, ?, ?)"
_SET_FLAG = "INSERT OR REPLACE INTO key_value (name, value) VALUES (?, 1)"
_CONTENT_FIELDS = ("actions", "attachments", "body", "salt")


class ErasureStore(Store):
    """The hashes of erased items, and the removal of their content.

    Uses the table `erased_item`. Writes require a transaction unless stated otherwise.
    """

    def get_erased_hashes(self, author: str) -> frozenset[str]:
        """Return the hashes of the items that an author has erased."""
        rows = self._db.read_cached("SELECT hash FROM erased_item WHERE author = ?", author)
        return frozenset(row[0] for row in rows)

    def get_item_hash(self, item_id: str) -> str | None:
        """Return the hash of a stored item, or None if it is unknown or erased."""
        row = self._db.read_one("SELECT data FROM item WHERE id = ? AND state <> 'erased'", item_id)
        return None if row is None else hashlib.sha256(row[0]).hexdigest()

    def erase(self, author: str, hashes: Iterable[str], day: int, *, is_local: bool) -> int:
        """Record an author's erasures, and delete the content of those items.

        Args:
            author: The author's full address.
            hashes: The hashes of the erased items.
            day: The home's age in days.
            is_local: Whether the author is the local peer, whose stored pages must be redacted too.

        Returns:
            The number of erasures that were not known before.
        """
        row = self._db.read_one("SELECT count(*) FROM erased_item WHERE author = ?", author)
        quota = None if is_local or row is None else max(MAX_ERASURES_PER_AUTHOR - int(row[0]), 0)
        new_hashes = [
            digest
            for digest in sorted(set(hashes))[:quota]
            if self._db.write(_INSERT_ERASURE, author, digest, day)
        ]
        for digest in new_hashes:
            self._erase_content(author, id_of_hash(digest))
            if is_local:
                self._redact_own_pages(author, digest)
        return len(new_hashes)

    def list_erased_since(self, day: int) -> list[str]:
        """Return the ids of the items erased since the home was `day` days old."""
        rows = self._db.read("SELECT hash FROM erased_item WHERE day >= ? ORDER BY hash", day)
        return [id_of_hash(row[0]) for row in rows]

    def list_vertical_bridges(self, cluster: str) -> list[tuple[str, str]]:
        """Return the (bridge, source) pairs that have forwarded from above or below a cluster."""
        return self._db.read_cached(
            "SELECT DISTINCT bridge, source FROM forward_count"
            " WHERE source GLOB '*.' || ?1 OR ?1 GLOB '*.' || source",
            cluster,
        )

    def erase_relays(self, bridge: str, source: str) -> None:
        """Erase the relays in which a bridge brought insights from a cluster."""
        for (relay_id,) in self._db.read(
            "SELECT DISTINCT relay FROM forwarded_item JOIN node USING (id) WHERE bridge = ?"
            " AND source = ? AND kind = 'insight' ORDER BY relay",
            bridge,
            source,
        ):
            self._erase_content(bridge, relay_id)
        self._db.write("DELETE FROM forward_count WHERE bridge = ? AND source = ?", bridge, source)

    def erase_orphans(self, day: int) -> None:
        """Erase the items from other clusters that every bridge that forwarded them took back.

        This opens its own transaction. `day` is the home's age in days.
        """
        if not self._db.read_cached("SELECT 1 FROM forwarded_item WHERE relay = '' LIMIT 1"):
            return
        from peer.home.storage.mail.relays import RelayStore
        from peer.home.storage.nodes import NodeStore

        knowledge = NodeStore(self._db)
        with self._db.transaction():
            for item_id in RelayStore(self._db).collect_orphans(day):
                node = knowledge.get(item_id)
                if node is not None and knowledge.erase(node.author, item_id, strip_content):
                    self._erase_copies(item_id)
                    digest = hashlib.sha256(node.data).hexdigest()
                    # A bridge that forwarded the item further needs this to withdraw it too.
                    self._db.write(_INSERT_ERASURE, node.author, digest, day)
                    self._db.write(  # An answer to a local question is also stored as a message.
                        "UPDATE item SET state = 'erased', data = ? WHERE id = ? AND is_local = 0",
                        strip_content(node.data),
                        item_id,
                    )

    def prune(self, before_day: int, local_address: str) -> None:
        """Delete other authors' erasure records from before a day.

        The local peer's stay, so that it never recovers an erased item from a replayed page.
        """
        self._db.write(
            "DELETE FROM erased_item WHERE day < ? AND author <> ?", before_day, local_address
        )

    def purge_if_needed(self) -> None:
        """Overwrite recently erased content on disk. Must be called outside a transaction."""
        flags = self._db.read(
            "SELECT name FROM key_value WHERE name IN (?, ?)",
            state_keys.PURGE_PENDING.name,
            REPEAT_ERASURES_KEY,
        )
        if not flags:
            return
        if (REPEAT_ERASURES_KEY,) in flags:
            with self._db.transaction():
                for (item_id,) in self._db.read("SELECT id FROM item WHERE state = 'erased'"):
                    self._erase_copies(item_id)
                self._db.write("DELETE FROM key_value WHERE name = ?", REPEAT_ERASURES_KEY)
        if self._db.purge_deleted("knowledge_fts") and self._db.purge_deleted("memory_fts"):
            with self._db.transaction(durable=False):
                self._db.write(
                    "DELETE FROM key_value WHERE name = ?", state_keys.PURGE_PENDING.name
                )

    def _erase_content(self, author: str, item_id: str) -> None:
        """Remove a published item's content from every table. An opinion keeps its effect."""
        from peer.home.storage.mail import relays
        from peer.home.storage.nodes import NodeStore

        was_known = NodeStore(self._db).erase(author, item_id, strip_content)
        row = self._db.read_one(
            "SELECT row_id, data FROM item WHERE id = ? AND author = ? AND audience = 'all'",
            item_id,
            author,
        )
        if was_known or row is not None:
            self._erase_copies(item_id)
        if row is None:
            return
        row_id, data = row
        stub = strip_content(data)
        self._db.write("UPDATE item SET state = 'erased', data = ? WHERE row_id = ?", stub, row_id)
        relays.withdraw_relay(self._db, item_id)
        self._db.write(
            "UPDATE problem SET text = 'this item was erased by its author', resolved_at = since_ms"
            " WHERE item = ?",
            item_id,
        )
        self._db.write("DELETE FROM quarantine WHERE item = ?", item_id)

    def _erase_copies(self, item_id: str) -> None:
        for hooks in list_hooks(StorageHooks):
            hooks.erase_item(self._db, item_id)
        self._db.write(_SET_FLAG, state_keys.PURGE_PENDING.name)

    def _redact_own_pages(self, author: str, digest: str) -> None:
        """Remove an item from the stored feed pages, so that they are rewritten without it."""
        rows = self._db.read(
            "SELECT row_id, data FROM outgoing_page JOIN outgoing_page_data USING (row_id)"
            " WHERE audience = ? AND instr(data, ?) > 0",
            ALL,
            digest.encode(),
        )
        self._db.write_many(
            "UPDATE outgoing_page_data SET data = ? WHERE row_id = ?",
            [(erase_items(data, author, frozenset({digest})), row_id) for row_id, data in rows],
        )


def strip_content(data: bytes) -> bytes:
    """Return an encoded item without its body, actions, attachments and salt."""
    fields = canonical.decode(data)
    return canonical.encode(
        {name: value for name, value in fields.items() if name not in _CONTENT_FIELDS}
    )
