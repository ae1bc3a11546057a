"""Inspect and corrupt database files directly, without the product's code."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from tests.support.homes._base import ReadableHome, _read_rows

_CRASH_LOG_SCHEMA = """
CREATE TABLE IF NOT EXISTS crash_log (row_id INTEGER PRIMARY KEY, id TEXT, data BLOB);
CREATE TRIGGER IF NOT EXISTS crash_processed AFTER UPDATE OF state ON item
WHEN NEW.state = 'processed' AND OLD.state <> 'processed' AND NEW.is_local = 0
BEGIN INSERT INTO crash_log (id, data) VALUES (NEW.id, NEW.data); END;
CREATE TRIGGER IF NOT EXISTS crash_received AFTER INSERT ON item
WHEN NEW.state = 'processed' AND NEW.is_local = 0
BEGIN INSERT INTO crash_log (id, data) VALUES (NEW.id, NEW.data); END;
CREATE TABLE IF NOT EXISTS crash_mine (id TEXT PRIMARY KEY, data BLOB);
CREATE TRIGGER IF NOT EXISTS crash_wrote AFTER INSERT ON item WHEN NEW.is_local = 1
BEGIN INSERT OR IGNORE INTO crash_mine VALUES (NEW.id, NEW.data); END;
"""


@contextmanager
def open_database(file: Path) -> Iterator[sqlite3.Connection]:
    """Open a database file with plain SQLite, and commit any changes at the end."""
    with closing(sqlite3.connect(file)) as database, database:
        yield database


def is_intact(database: sqlite3.Connection) -> bool:
    """Return whether SQLite's quick check passes."""
    [verdict] = database.execute("PRAGMA quick_check(1)").fetchone()
    return bool(verdict == "ok")


def install_crash_log(database: sqlite3.Connection) -> None:
    """Add triggers that log every processed and written item, if the home is initialized."""
    if database.execute("PRAGMA user_version").fetchone()[0]:
        database.executescript(_CRASH_LOG_SCHEMA)


def read_crash_log(database: sqlite3.Connection, table: str) -> list[tuple[str, bytes]]:
    """Return (id, data) from `crash_log` (processed items) or `crash_mine` (written items)."""
    if not _read_rows(database, "SELECT 1 FROM sqlite_master WHERE name = ?", table):
        return []
    return _read_rows(database, f"SELECT id, data FROM {table}")


def corrupt_btree(file: Path, tree: str = "item_reply", byte: bytes = b"\xa5") -> None:
    """Overwrite the root page of a table or index; by default an index that no row needs."""
    with open_database(file) as database:
        database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        [size] = database.execute("PRAGMA page_size").fetchone()
        sql = "SELECT rootpage FROM sqlite_master WHERE name = ?"
        [page] = database.execute(sql, [tree]).fetchone()
    with file.open("r+b") as raw:
        raw.seek((page - 1) * size)
        raw.write(byte * size)


def expire_all(file: Path) -> None:
    """Mark all outgoing items as expired, without opening a problem."""
    with open_database(file) as database:
        database.execute("UPDATE item SET state = 'expired' WHERE is_local = 1")
        database.execute("UPDATE outgoing_page SET acknowledged_at = 1")


def corrupt_item_text(file: Path, row_id: int) -> None:
    """Put invalid UTF-8 into a text column of an item."""
    with open_database(file) as database:
        database.execute("UPDATE item SET kind = CAST(x'ff' AS TEXT) WHERE row_id = ?", [row_id])


def backdate_last_tick(file: Path, offset_ms: int) -> None:
    """Move the start time of the last tick into the past."""
    with open_database(file) as database:
        database.execute(
            "UPDATE key_value SET value = value - ? WHERE name = 'tick_started_at'", [offset_ms]
        )


def submit_all_results(file: Path, result: str) -> None:
    """Set the result of every running task, as an agent's own process would."""
    with open_database(file) as database:
        database.execute("UPDATE task SET result = ? WHERE state = 'running'", [result])


def duplicate_crash_log(database: sqlite3.Connection) -> None:
    """Make the crash log show every item as processed twice."""
    database.execute("INSERT INTO crash_log (id, data) SELECT id, data FROM crash_log")


def forge_crash_log(database: sqlite3.Connection, old: str, new: str) -> None:
    """Replace text in the logged processed items."""
    database.execute("UPDATE crash_log SET data = CAST(replace(data, ?, ?) AS BLOB)", [old, new])


def list_tool_calls(owner: ReadableHome) -> list[tuple[str, str | None]]:
    """Return the text and the result of each call of an engine's tools in an agent's journals."""
    sql = "SELECT text, result FROM journal_entry WHERE kind = 'tool_call' ORDER BY id"
    return [tuple(row) for row in _read_rows(owner, sql)]
