"""Keep the tables of the coding tools consistent with reads, erasures, retention and repairs."""

from __future__ import annotations

from collections.abc import Sequence

from peer.coding.sessions.storage.agent_sessions import SessionEventStore
from peer.home.storage.database import Database
from peer.home.storage.hooks import StorageHooks


class CodingStorageHooks(StorageHooks):
    """The rows of tasks, triggers and sessions that depend on those of the core."""

    needed_items_sql = (
        "SELECT submission FROM task_standby UNION SELECT checkpoint FROM task_standby"
    )

    def has_work(self, db: Database) -> bool:
        return bool(db.read_cached("SELECT 1 FROM task LIMIT 1"))

    def erase_item(self, db: Database, item_id: str) -> None:
        db.write(  # The item may have been given to an agent.
            "UPDATE task SET text = '', result = NULL, result_metadata = '{}' WHERE cause = ?",
            item_id,
        )

    def delete_node(self, db: Database, row_id: int, published_id: str | None) -> None:
        db.write("DELETE FROM node_trigger WHERE node_row_id = ?", row_id)

    def record_reads(self, db: Database, row_ids: Sequence[int], now_ms: int) -> None:
        SessionEventStore(db).add_reads(row_ids, now_ms)

    def delete_invalid_rows(self, db: Database) -> int:
        return db.write(  # Queries on a task's JSON would fail on such a row.
            "DELETE FROM task WHERE NOT (json_valid(options) AND json_valid(origin)"
            " AND json_valid(result_metadata) AND json_valid(code)"
            " AND json_valid(pending_commands))"
        )
