"""Track, read and write the rows of an agent's database that a copy has.

Triggers note the key of each changed row in `row_change`, under a rising *version*. They are
created when the first copy is sent, so that no other peer pays for them. Rows that share a key are
replaced together, and keep their row ids.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from peer.home.storage import state_keys
from peer.home.storage.database import Row, Store, make_placeholders


class Table(NamedTuple):
    """The part of a table that is copied.

    Attributes:
        key: The column by which changes are tracked.
        condition: Selects the rows, in SQL. `{0}` stands for the row.
        columns: The copied columns, if not all are.
        has_row_id: Whether the table has an implicit row id, which orders its rows.
    """

    key: str
    condition: str = "1"
    columns: tuple[str, ...] = ()
    has_row_id: bool = False


TABLES = {
    # The knowledge of other peers is left out, because it stays in their feeds.
    "item": Table(
        "row_id",
        "{0}.is_local OR {0}.audience <> 'all' OR {0}.kind IN ('note', 'question', 'alert')",
    ),
    # A stream tells which key has signed a message. Its counters belong to the agent's epoch.
    "incoming_stream": Table("row_id", columns=("row_id", "author", "key", "epoch", "audience")),
    # A page tells whether its messages must be sent again after a move.
    "outgoing_page": Table(
        "row_id",
        "{0}.audience <> 'all'",
        ("row_id", "epoch", "audience", "seq", "hash", "acknowledged_at"),
    ),
    "attachment": Table("item"),
    "erased_item": Table("hash"),
    "request": Table("id", has_row_id=True),
    "assignment": Table("id", has_row_id=True),
    "turn": Table("id"),
    "run": Table("row_id"),
    "turn_cause": Table("row_id"),
    "journal_entry": Table("id"),
    "insight_showing": Table("id"),
    "call": Table("id", has_row_id=True),
    "reported_call": Table("journal_id"),
    "email": Table("id", has_row_id=True),
    "email_read": Table("request_id", has_row_id=True),
    "routine": Table("name", has_row_id=True),
    "routine_run": Table("subject", has_row_id=True),
    "watched_file": Table("rowid", has_row_id=True),
    "approval": Table("subject", has_row_id=True),
}
STATE_KEYS = (
    state_keys.AGENT_CONFIG,
    state_keys.AGENT_DEFINITION,
    state_keys.AGENT_ADDED_AT,
    state_keys.AGENT_PAUSED_AT,
    state_keys.AGENT_UNDOS,
    state_keys.APPROVAL_SALT,
    state_keys.HAS_LINKED_INPUT,
    state_keys.HAS_PRIVATE_INPUT,
    state_keys.LAST_RESTRICTED_ROW_ID,
    state_keys.IS_HANDED_OVER,
    state_keys.DOUBT_UNTIL,
    state_keys.CALLS_LOST_UNTIL,
    state_keys.RIVAL_HOSTS,
    state_keys.RIVALRY,
)
# The cursor moves with every item, so it is copied but not tracked.
_STATE_NAMES = tuple(key.name for key in (*STATE_KEYS, state_keys.TURN_ITEM_CURSOR))
# The holders change only together with items, so they are not tracked either.
_STATE_PREFIXES = (state_keys.AGENT_HOLDER.prefix, state_keys.MUTED.prefix)
_STATE_PATTERNS = tuple(f"{prefix}*" for prefix in _STATE_PREFIXES)
_CHANGED_KEYS = "SELECT key FROM row_change WHERE version > ? AND +table_name = ?"
_BATCH_ROWS = 200


class RowStore(Store):
    """The copied rows of an agent or of a copy. Writes require a transaction."""

    def start_tracking(self) -> None:
        """Create the triggers that record changes, unless they exist."""
        names = ", ".join(f"'{key.name}'" for key in STATE_KEYS)
        condition = f"{{0}}.name IN ({names}) OR {{0}}.name GLOB '{state_keys.MUTED.prefix}*'"
        tracked = TABLES | {"key_value": Table("name", condition)}
        for name, table in tracked.items():
            update = f"UPDATE OF {', '.join(table.columns)}" if table.columns else "UPDATE"
            for event, row in (("INSERT", "NEW"), (update, "NEW"), ("DELETE", "OLD")):
                # A conflict clause would be overridden by that of the triggering statement.
                self._db.write(
                    f"CREATE TRIGGER IF NOT EXISTS track_{name}_{event[:6].lower()}"
                    f" AFTER {event} ON {name} WHEN {table.condition.format(row)} BEGIN"
                    f" DELETE FROM row_change WHERE table_name = '{name}'"
                    f" AND key = +{row}.{table.key};"
                    f" INSERT INTO row_change VALUES (NULL, '{name}', {row}.{table.key}); END"
                )

    def get_version(self) -> int:
        """Return the version of the latest change, or 0."""
        return int(self._db.read("SELECT coalesce(max(version), 0) FROM row_change")[0][0])

    def add_version(self) -> int:
        """Return a new version, for a change that is not in a tracked row."""
        return self._db.insert("REPLACE INTO row_change VALUES (NULL, '', '')")

    def prune(self, version: int) -> None:
        """Forget the changes before a version that every copy has."""
        self._db.write("DELETE FROM row_change WHERE version < ?", version)

    def list_columns(self, name: str) -> list[str]:
        """Return the copied columns of one of `TABLES`."""
        table = TABLES[name]
        columns = table.columns or [row[1] for row in self._db.read(f"PRAGMA table_info({name})")]
        return ["rowid", *columns] if table.has_row_id else list(columns)

    def _format_columns(self, name: str) -> str:
        return ", ".join(f'"{column}"' for column in self.list_columns(name))

    def iter_changes(self, name: str, base: int) -> Iterator[tuple[list[object], list[Row]]]:
        """Yield batches of a table's changed keys, each with the rows that now have these keys.

        Args:
            name: One of `TABLES`.
            base: The version after which they changed, or 0 for all.
        """
        table = TABLES[name]
        source = f"FROM {name} WHERE ({table.condition.format(name)})"
        if base:
            keys = self._db.read(_CHANGED_KEYS, base, name)
        else:
            keys = self._db.read(f"SELECT DISTINCT {table.key} {source}")
        for start in range(0, len(keys), _BATCH_ROWS):
            batch = [row[0] for row in keys[start : start + _BATCH_ROWS]]
            match = f"{table.key} IN ({make_placeholders(batch)})"
            query = f"SELECT {self._format_columns(name)} {source} AND {match}"
            yield batch, self._db.read(query, *batch)

    def replace_rows(self, name: str, keys: Sequence[object], rows: Sequence[Row]) -> None:
        """Store one result of `iter_changes`."""
        match = f"{TABLES[name].key} IN ({make_placeholders(keys)})"
        self._db.write(f"DELETE FROM {name} WHERE {match}", *keys)
        values = make_placeholders(self.list_columns(name))
        self._db.write_many(
            f"REPLACE INTO {name} ({self._format_columns(name)}) VALUES ({values})", rows
        )

    def clear(self) -> None:
        """Delete all copied rows."""
        for name in TABLES:
            self._db.write(f"DELETE FROM {name}")

    def list_state(self) -> list[Row]:
        """Return the name and value of each copied key of the key-value table."""
        return self._db.read_batched(
            "SELECT name, value FROM key_value"
            " WHERE name GLOB ? OR name GLOB ? OR name IN (:batch)",
            _STATE_NAMES,
            *_STATE_PATTERNS,
        )

    def replace_state(self, rows: Sequence[Row]) -> None:
        """Store the result of `list_state`, after the items. Any other key is ignored."""
        self._db.write_many(
            "DELETE FROM key_value WHERE name GLOB ?",
            [(name,) for name in (*_STATE_NAMES, *_STATE_PATTERNS)],
        )
        copied = [
            row for row in rows if row[0] in _STATE_NAMES or str(row[0]).startswith(_STATE_PREFIXES)
        ]
        self._db.write_many("INSERT INTO key_value VALUES (?, ?)", copied)
        # The newest items may not be copied, and new mail must not land behind the cursor.
        self._db.write(
            "UPDATE key_value SET value = min(value, (SELECT coalesce(max(row_id), 0) FROM item))"
            " WHERE name = ?",
            state_keys.TURN_ITEM_CURSOR.name,
        )

    def list_open_attachments(self) -> list[Row]:
        """Return the item id, hash and size of the files of unhandled and undelivered mail."""
        return self._db.read(
            "SELECT item, sha256, size FROM attachment WHERE upload_state > 0 UNION"
            " SELECT item, sha256, size FROM attachment WHERE item IN ("
            "  SELECT subject FROM turn_cause WHERE state NOT IN ('handled', 'dropped') UNION"
            "  SELECT item.id FROM turn_cause CROSS JOIN item ON thread = subject AND thread <> id"
            "  WHERE turn_cause.state NOT IN ('handled', 'dropped') AND auto UNION"
            "  SELECT reply.value FROM assignment, json_tree(after) AS reply"
            "  WHERE assignee = '' AND state <> 'cancelled' AND path LIKE '%.replies' UNION"
            "  SELECT id FROM assignment WHERE assignee = '' AND state <> 'cancelled' UNION"
            "  SELECT id FROM item WHERE is_local = 0 AND audience <> 'all'"
            "  AND row_id > coalesce((SELECT value FROM key_value WHERE name = ?), 0)"
            " ) ORDER BY size",
            state_keys.TURN_ITEM_CURSOR.name,
        )
