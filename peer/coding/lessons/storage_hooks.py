"""Delete the triggers of a knowledge node together with the node."""

from __future__ import annotations

from peer.home.storage.database import Database
from peer.home.storage.hooks import StorageHooks


class MemoryStorageHooks(StorageHooks):
    """Keeps the indexes of memory consistent with the knowledge graph."""

    def delete_node(self, db: Database, row_id: int, published_id: str | None) -> None:
        db.write("DELETE FROM node_trigger WHERE node_row_id = ?", row_id)
