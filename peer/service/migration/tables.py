"""Convert a database of version 0.4, inside the caller's transaction.

`from_0_4.sql` rewrites the rows whose meaning has changed. The current schema is then created, and
gets every column that an old table has under the same name. A migrated database therefore has the
schema of a new one, whichever extensions are installed.
"""

from __future__ import annotations

import os
import sqlite3

from peer.home.item_kinds import list_item_kinds
from peer.home.storage.database import create_schema, make_placeholders, run_script

_SCRIPT_PATH = os.path.join(os.path.dirname(__file__), "from_0_4.sql")
# The user is told each sentence if the old database has such rows.
_CHANGES = {
    "key_value WHERE name GLOB 'access_approval:*' OR name GLOB 'tool_approval:*'": (
        "Approvals of hosts, ports and MCP servers were left out; `peer approve` will ask again."
    ),
    "key_value WHERE name GLOB 'autonomy_*'": "Autonomy has ended; see `peer agent add`.",
    "document WHERE json_extract(CAST(data AS TEXT), '$.signed.linked[0]') IS NOT NULL": (
        "Insights now cross links without a review period, and agents that you add may read a "
        "linked cluster's without an endorsement."
    ),
    "imported_path WHERE is_followed": (
        "Files are no longer followed; repeat `peer knowledge import` after a change."
    ),
    "proposal": "Votes and their results were left out.",
    "task": "Finished tasks were left out, except for their costs and their files in `tasks`.",
    "lesson WHERE insight_id IS NULL": "The unpublished lessons of tasks were left out.",
    "forge_repository WHERE daily_budget": "The budgets of watched repositories start again today.",
}


def list_changes(db: sqlite3.Connection) -> list[str]:
    """Return a sentence on each changed feature that an unconverted database has used."""
    return [
        text for rows, text in _CHANGES.items() if db.execute(f"SELECT 1 FROM {rows}").fetchone()
    ]


def convert_tables(db: sqlite3.Connection) -> list[str]:
    """Give a database the current schema, and return a sentence on any tables that it loses."""
    for kind in ("trigger", "index"):
        for name in _list_names(db, kind):
            db.execute(f"DROP {kind} {name}")
    run_script(db, _SCRIPT_PATH)
    kinds = list_item_kinds()
    db.execute(
        f"UPDATE item SET understood = 0 WHERE kind NOT IN ({make_placeholders(kinds)})", kinds
    )
    tables = _list_names(db, "table")
    for table in tables:
        db.execute(f"ALTER TABLE {table} RENAME TO old_{table}")
    create_schema(db)
    db.execute("UPDATE sqlite_sequence SET name = substr(name, 5)")  # No row id may be used again.
    lost = []
    for table in tables:
        if columns := ", ".join(_list_columns(db, table) & _list_columns(db, f"old_{table}")):
            db.execute(f"INSERT INTO {table} ({columns}) SELECT {columns} FROM old_{table}")
        elif db.execute(f"SELECT 1 FROM old_{table}").fetchall():
            lost.append(table)
        db.execute(f"DROP TABLE old_{table}")
    return [f"The records of removed features were left out: {', '.join(lost)}."] if lost else []


def _list_names(db: sqlite3.Connection, kind: str) -> list[str]:
    sql = "SELECT name FROM sqlite_master WHERE type = ? AND name NOT GLOB 'sqlite_*'"
    return [name for (name,) in db.execute(sql, (kind,))]


def _list_columns(db: sqlite3.Connection, table: str) -> set[str]:
    return {name for (name,) in db.execute("SELECT name FROM pragma_table_info(?)", (table,))}
