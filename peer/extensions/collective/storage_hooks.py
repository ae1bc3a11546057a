"""Keep the tables of votes consistent with erasures."""

from __future__ import annotations

from peer.kernel.storage.database import Database
from peer.kernel.storage.hooks import StorageHooks


class VoteStorageHooks(StorageHooks):
    """The hooks of this extension."""

    def erase_item(self, db: Database, item_id: str) -> None:
        db.write("DELETE FROM proposal WHERE id = ?", item_id)  # Its ballots are kept.
