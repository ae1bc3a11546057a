"""The places at which the core's stores call extensions."""

from __future__ import annotations

from collections.abc import Sequence

from peer.home.storage.database import Database


class StorageHooks:
    """Keeps an extension's tables consistent with the core's. Calls are inside a transaction.

    Attributes:
        needed_items_sql: A query for the ids of the items that retention must keep, or "".
    """

    needed_items_sql = ""

    def has_work(self, db: Database) -> bool:
        """Return whether the extension's `WorkKind` may have any row. Every tick asks this."""
        return False

    def erase_item(self, db: Database, item_id: str) -> None:
        """Delete every copy of the content of an item that its author has erased."""

    def delete_node(self, db: Database, row_id: int, published_id: str | None) -> None:
        """Delete what was derived from a knowledge node. Its id is given if it was published."""

    def record_reads(self, db: Database, row_ids: Sequence[int], now_ms: int) -> None:
        """Record that messages are about to be marked as read. Some may be read already."""

    def delete_invalid_rows(self, db: Database) -> int:
        """Delete the unusable rows that were rescued from a damaged database, and count them."""
        return 0
