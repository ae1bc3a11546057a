"""Record which session has read a message."""

from __future__ import annotations

from collections.abc import Sequence

from peer.coding.sessions.storage.agent_sessions import SessionEventStore
from peer.home.storage.database import Database
from peer.home.storage.hooks import StorageHooks


class SessionStorageHooks(StorageHooks):
    """The hooks of this extension."""

    def record_reads(self, db: Database, row_ids: Sequence[int], now_ms: int) -> None:
        SessionEventStore(db).add_reads(row_ids, now_ms)
