"""Keep the tables of tasks consistent with erasures, retention and repairs."""

from __future__ import annotations

from peer.home.storage.database import Database
from peer.home.storage.hooks import StorageHooks


class TaskStorageHooks(StorageHooks):
    """The hooks of this extension."""

    needed_items_sql = (
        "SELECT submission FROM task_standby UNION SELECT checkpoint FROM task_standby"
    )

    def erase_item(self, db: Database, item_id: str) -> None:

        db.write(  # The item may have been given to an agent.
            "UPDATE task SET text = '', result = NULL, result_metadata = '{}' WHERE cause = ?",
            item_id,
        )

    def delete_invalid_rows(self, db: Database) -> int:
        return db.write(  # Queries on a task's JSON would fail on such a row.
            "DELETE FROM task WHERE NOT (json_valid(options) AND json_valid(origin)"
            " AND json_valid(result_metadata) AND json_valid(code)"
            " AND json_valid(pending_commands))"
        )
