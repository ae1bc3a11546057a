"""Database files, from outside."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from tests.support.homes._base import _read_rows

_CRASH_LOG_SCHEMA = """
CREATE TABLE IF NOT EXISTS crash_log (n INTEGER PRIMARY KEY, id TEXT, data BLOB);
CREATE TRIGGER IF NOT EXISTS crash_processed AFTER UPDATE OF state ON item
WHEN NEW.state = 'processed' AND OLD.state <> 'processed' AND NEW.mine = 0
BEGIN INSERT INTO crash_log (id, data) VALUES (NEW.id, NEW.data); END;
CREATE TRIGGER IF NOT EXISTS crash_received AFTER INSERT ON item
WHEN NEW.state = 'processed' AND NEW.mine = 0
BEGIN INSERT INTO crash_log (id, data) VALUES (NEW.id, NEW.data); END;
CREATE TABLE IF NOT EXISTS crash_mine (id TEXT PRIMARY KEY, data BLOB);
CREATE TRIGGER IF NOT EXISTS crash_wrote AFTER INSERT ON item WHEN NEW.mine = 1
BEGIN INSERT OR IGNORE INTO crash_mine VALUES (NEW.id, NEW.data); END;
"""


@contextmanager
def open_database(file: Path) -> Iterator[sqlite3.Connection]:
    """A database file as it lies there: nothing looks after it, and what is changed is kept."""
    with closing(sqlite3.connect(file)) as database, database:
        yield database


def is_intact(database: sqlite3.Connection) -> bool:
    """Whether SQLite finds no fault in it."""
    [verdict] = database.execute("PRAGMA quick_check(1)").fetchone()
    return bool(verdict == "ok")


def install_crash_log(database: sqlite3.Connection) -> None:
    """From now on it notes what it processes, and what it writes; a home that is begun only."""
    if database.execute("PRAGMA user_version").fetchone()[0]:
        database.executescript(_CRASH_LOG_SCHEMA)


def read_crash_log(database: sqlite3.Connection, table: str) -> list[tuple[str, bytes]]:
    """(id, bytes) of what it noted: in `crash_log` what it processed, in `crash_mine` its own."""
    if not _read_rows(database, "SELECT 1 FROM sqlite_master WHERE name = ?", table):
        return []
    return _read_rows(database, f"SELECT id, data FROM {table}")


def corrupt_btree(file: Path, tree: str = "item_reply", byte: bytes = b"\xa5") -> None:
    """Other bytes where a table or an index begins; by default one of which no row has need."""
    with open_database(file) as database:
        database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        [size] = database.execute("PRAGMA page_size").fetchone()
        find = "SELECT rootpage FROM sqlite_master WHERE name = ?"
        [page] = database.execute(find, [tree]).fetchone()
    with file.open("r+b") as raw:
        raw.seek((page - 1) * size)
        raw.write(byte * size)


def expire_all(file: Path) -> None:
    """Whatever it wrote is expired, and nobody was told."""
    with open_database(file) as database:
        database.execute("UPDATE item SET state = 'expired' WHERE mine = 1")
        database.execute("UPDATE own_page SET covered_at = 1")


def corrupt_item_text(file: Path, row_id: int) -> None:
    """What should be text in an item is none."""
    with open_database(file) as database:
        database.execute("UPDATE item SET kind = CAST(x'ff' AS TEXT) WHERE n = ?", [row_id])


def backdate_last_tick(file: Path, offset_ms: int) -> None:
    """Its last tick began so much earlier."""
    with open_database(file) as database:
        database.execute("UPDATE self SET value = value - ? WHERE name = 'tick_began'", [offset_ms])


def forge_charter(file: Path, old: str, new: str) -> None:
    """The charters that it remembers say other words than were signed."""
    with open_database(file) as database:
        database.execute(
            "UPDATE document SET data = CAST(replace(data, ?, ?) AS BLOB) WHERE type = ?",
            [old, new, "soma/charter/1"],
        )


def submit_all_results(file: Path, result: str) -> None:
    """Whatever is being done has this result, as when an agent's own process hands it in."""
    with open_database(file) as database:
        database.execute("UPDATE task SET result = ? WHERE state = 'running'", [result])


def duplicate_crash_log(database: sqlite3.Connection) -> None:
    """It has noted twice whatever it processed."""
    database.execute("INSERT INTO crash_log (id, data) SELECT id, data FROM crash_log")


def forge_crash_log(database: sqlite3.Connection, old: str, new: str) -> None:
    """What it noted as processed says other words."""
    database.execute("UPDATE crash_log SET data = CAST(replace(data, ?, ?) AS BLOB)", [old, new])
