"""Give a converted database the definitions of a new one, so that the two cannot differ.

The steps have given each table its current columns. Their order, types and constraints, and all
indexes, follow from the schema. The tables of an absent optional part stay as they are.
"""

from __future__ import annotations

import re
import sqlite3
from contextlib import closing
from typing import NamedTuple

from peer.home.storage.database import SCHEMA_VERSION, Database

_SELECT_DEFINITIONS = (
    "SELECT name, type, tbl_name, sql FROM sqlite_master WHERE name NOT GLOB 'sqlite_*'"
)


class _Definition(NamedTuple):
    kind: str
    table: str
    sql: str

    def equals(self, other: _Definition) -> bool:
        own, others = (re.sub(r'--.*|[\s"]', "", each.sql) for each in (self, other))
        return own == others


def drop_triggers(db: sqlite3.Connection) -> dict[str, str]:
    """Drop all triggers, which would follow a renamed table, and return their SQL by name."""
    triggers = {
        name: sql for name, kind, _, sql in db.execute(_SELECT_DEFINITIONS) if kind == "trigger"
    }
    for name in triggers:
        db.execute(f"DROP TRIGGER {name}")
    return triggers


def apply_current_schema(db: sqlite3.Connection, triggers: dict[str, str]) -> None:
    """Create or rebuild each table, index and trigger that differs, inside a transaction.

    Args:
        db: The database, after the last step.
        triggers: The result of `drop_triggers`. Those that track changes are left out, because
            `derived` creates the current ones.
    """
    current = _load_current_schema()
    for name, stored in _read_schema(db).items():
        is_same = name in current and current[name].equals(stored)
        if stored.kind == "index" and stored.table in current and not is_same:
            db.execute(f"DROP INDEX IF EXISTS {name}")
        elif stored.kind == "table" and name in current and not is_same:
            _rebuild_table(db, name, current[name].sql)
    present = _read_schema(db)
    kept = {name: sql for name, sql in triggers.items() if not name.startswith("track_")}
    statements = [each.sql for name, each in current.items() if name not in present]
    for sql in (*statements, *(sql for name, sql in kept.items() if name not in current)):
        db.execute(sql)
    db.execute(f"PRAGMA user_version = {SCHEMA_VERSION}")


def _read_schema(db: sqlite3.Connection) -> dict[str, _Definition]:
    return {name: _Definition(*rest) for name, *rest in db.execute(_SELECT_DEFINITIONS)}


def _load_current_schema() -> dict[str, _Definition]:
    with closing(Database(":memory:")) as db:
        return {name: _Definition(*rest) for name, *rest in db.read(_SELECT_DEFINITIONS)}


def _rebuild_table(db: sqlite3.Connection, table: str, definition: str) -> None:
    names = [f'"{row[1]}"' for row in db.execute(f"PRAGMA table_info({table})")]
    if "WITHOUT ROWID" not in definition:
        names.append("rowid")  # Copies of agents refer to row ids.
    columns = ", ".join(names)
    db.execute(f"ALTER TABLE {table} RENAME TO old_table")
    db.execute(definition)
    if "AUTOINCREMENT" in definition:  # No row id may be used again.
        db.execute("UPDATE sqlite_sequence SET name = ? WHERE name = 'old_table'", [table])
    db.execute(f"INSERT INTO {table} ({columns}) SELECT {columns} FROM old_table")
    db.execute("DROP TABLE old_table")
