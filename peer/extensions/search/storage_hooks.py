"""Delete the vector of a knowledge node together with the node."""

from __future__ import annotations

from peer.home.storage.database import Database
from peer.home.storage.hooks import StorageHooks


class SearchStorageHooks(StorageHooks):
    """Keeps the vector index consistent with the knowledge graph."""

    def delete_node(self, db: Database, row_id: int, published_id: str | None) -> None:
        from peer.extensions.search.vectors import delete_vector

        delete_vector(db, row_id, published_id)
