"""Give a database of version 0.6 the current schema, and convert the rows that every peer has.

Tables and indexes are created with the statements of a new database, so the two cannot differ.
"""

from __future__ import annotations

import json
from contextlib import closing

from peer.agents.replication.rows import RowStore
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.database import SCHEMA_VERSION, Database
from soma_protocol import canonical
from soma_protocol.errors import HomeError
from soma_protocol.messages import InboxUpdate, Listing, parse_body

_OLD_SCHEMA_VERSION = 22
# The tables whose columns have changed, with the values of the new ones that have no default.
_CHANGED_TABLES: dict[str, dict[str, str]] = {
    "agent_run": {},
    "call": {},
    "routine": {},
    "turn": {},
    "turn_cause": {},
    "watched_file": {"sha256": "''", "is_absent": "0"},
}
_OBSOLETE_KEYS = ("shared_requests:*", "turn_charter_digest", "upgrade_report")


class OldDatabase(Database):
    """A database that is opened without a check of its version."""

    def _ensure_schema(self, version: int) -> None:
        """Leave the schema as it is."""

    def needs_conversion(self) -> bool:
        """Return whether version 0.6 has written it. Raise `HomeError` unless this version has."""
        version = self.read_int("PRAGMA user_version")
        if version not in (_OLD_SCHEMA_VERSION, SCHEMA_VERSION):
            raise HomeError(
                f"{self.path} is from an unreleased or newer version, and was left unchanged",
                "use the version that wrote it, or move the home away and run `peer setup`",
            )
        return version == _OLD_SCHEMA_VERSION

    def convert_schema(self) -> list[str]:
        """Change the tables and indexes. Requires a transaction.

        Returns:
            The ids of the calls that were approved for good, which no column says any more.
        """
        lasting = self.read("SELECT id FROM call WHERE is_lasting ORDER BY entry_id")
        with closing(Database(":memory:")) as new:
            schema = _read_schema(new)
        # Triggers would follow a renamed table, and be dropped with it.
        rows = self.read("SELECT name, sql FROM sqlite_master WHERE type = 'trigger'")
        triggers: dict[str, str] = dict(rows)
        for name in triggers:
            self.write(f"DROP TRIGGER {name}")
        self.write("ALTER TABLE item ADD COLUMN hops BLOB")  # It is too large to be copied.
        for table in sorted(_CHANGED_TABLES.keys() & _read_schema(self).keys()):
            if table in schema:
                self._rebuild_table(table, schema[table])
            else:  # The coding tools are absent, but may return.
                self.write(f"ALTER TABLE {table} ADD COLUMN charge INTEGER NOT NULL DEFAULT 0")
        for name, sql in (schema | triggers).items():
            is_present = self.read("SELECT 1 FROM sqlite_master WHERE name = ?", name)
            if not (is_present or name.startswith("track_")):
                self.write(sql)
        if any(name.startswith("track_") for name in triggers):
            RowStore(self).start_tracking()
        self.write(f"PRAGMA user_version = {SCHEMA_VERSION}")
        return [call_id for (call_id,) in lasting]

    def _rebuild_table(self, table: str, definition: str) -> None:
        names = self.read("SELECT name FROM pragma_table_info(?)", table)
        columns = {f'"{name}"': f'"{name}"' for (name,) in names if name != "is_lasting"}
        columns |= _CHANGED_TABLES[table] | {"rowid": "rowid"}  # Copies refer to row ids.
        self.write(f"ALTER TABLE {table} RENAME TO old_table")
        self.write(definition)
        self.write(
            f"INSERT INTO {table} ({', '.join(columns)})"
            f" SELECT {', '.join(columns.values())} FROM old_table"
        )
        self.write("DROP TABLE old_table")


def _read_schema(db: Database) -> dict[str, str]:
    return dict(db.read("SELECT name, sql FROM sqlite_master WHERE name NOT GLOB 'sqlite_*'"))


def convert_rows(peer: LocalPeer) -> None:
    """Convert the state of mail, heartbeats and copies. Requires a transaction."""
    db, state = peer.home.db, peer.home.state
    db.write_many("DELETE FROM key_value WHERE name GLOB ?", [(key,) for key in _OBSOLETE_KEYS])
    # Each machine converts its own copies, so updates can only build on a complete new one.
    db.write("DELETE FROM key_value WHERE name GLOB ?", f"{state_keys.COPY_OFFER.prefix}*")
    if state.has(state_keys.AGENT_COPY):
        peer.home[RowStore].add_version()
    if status := state.get(state_keys.AGENT_STATUS):
        state.put(state_keys.AGENT_STATUS, _convert_status(status))
    for name, text in db.read("SELECT name, agent FROM neighbour WHERE agent <> ''"):
        db.write(
            "UPDATE neighbour SET agent = ? WHERE name = ?", _convert_status(text).decode(), name
        )
    db.write("UPDATE neighbour SET digest = x''")  # Their versions must be compared again.
    # A machine that was upgraded earlier sends these only once. Its orders would be stale.
    sql = "SELECT row_id, data FROM item WHERE kind = ? AND state IN ('new', 'processed')"
    for body_type in (InboxUpdate, Listing):
        for row_id, data in db.read(sql, body_type.kind):
            if parse_body(load_stored_item(data, understood=False), body_type).body:
                db.write("UPDATE item SET understood = 1, state = 'new' WHERE row_id = ?", row_id)


def _convert_status(data: bytes | str) -> bytes:
    """Return an `AgentStatus` as JSON, with the count of requests in place of those of causes."""
    status = json.loads(data)
    count = status.pop("failed_causes", 0) + status.pop("held_causes", 0)
    return canonical.encode(status | {"open_requests": count, "failed_requests": count})
