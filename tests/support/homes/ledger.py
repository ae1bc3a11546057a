"""An agent's own SQLite database, and the programs that write it. Each takes its path."""

from __future__ import annotations

from pathlib import Path

from tests.support.homes._files import open_database

# It tries to move money between two distant pages, and to merge the log into the database.
TRANSFER = """
import contextlib, sqlite3, sys
database = sqlite3.connect(sys.argv[1], timeout=0, isolation_level=None)
with contextlib.suppress(sqlite3.OperationalError):
    database.execute("UPDATE account SET euros = euros + (id = 1) - (id = 2)")
    database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
"""
# It stays connected, so that the log keeps the rows.
OWNER = """
import sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None)
database.execute(f"PRAGMA journal_mode = {sys.argv[2]}")
database.execute("CREATE TABLE account (id, euros, padding)")
database.execute("INSERT INTO account VALUES (1, 0, zeroblob(3000)), (2, 0, zeroblob(3000))")
print(flush=True)
sys.stdin.read()
"""


def sum_accounts(path: Path) -> tuple[int, int]:
    """Return the number of accounts and their total."""
    with open_database(path) as database:
        count, euros = database.execute("SELECT count(*), sum(euros) FROM account").fetchone()
    return count, euros
