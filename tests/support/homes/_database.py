"""Create, copy, inspect and sabotage a home's database as a whole."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from peer.home.storage import Home, create_home, state_keys
from peer.home.storage.database import Database
from soma_protocol.governance.verify import StewardDocument
from tests.simulation.simulator.drive import Killed
from tests.support.homes._base import HomeOwner, ReadableHome, _get_home, _read_rows


class CrashingDatabase(Database):
    """A database that simulates a crash at a chosen step, just before or after a COMMIT.

    Attributes:
        steps: The number of steps so far.
        crash_at: The step at which to crash, or 0 for never.
    """

    steps = 0
    crash_at = 0

    def kill(self) -> None:
        """Crash without returning. SQLite rolls back the open transaction."""
        raise Killed

    @contextmanager
    def transaction(self, *, durable: bool = True) -> Iterator[None]:
        with super().transaction(durable=durable):
            yield
            self._step()
        self._step()

    def _step(self) -> None:
        self.steps += 1
        if self.steps == self.crash_at:
            self.kill()


def schedule_crash(owner: HomeOwner, crash_at: int = 0) -> CrashingDatabase:
    """Make a `CrashingDatabase` crash at a step counted from now, or never if it is 0."""
    database = _get_home(owner).db
    assert isinstance(database, CrashingDatabase), "copy the network with `CrashingDatabase`"
    database.steps = 0
    database.crash_at = crash_at
    return database


def make_home(
    random_bytes: Callable[[int], bytes], root: StewardDocument, marker: bytes, now_ms: int
) -> Home:
    """Return the in-memory home of a peer that has just joined."""
    home = create_home(":memory:", random_bytes)
    with home.transaction():
        home.documents.save(root, now_ms)
        home.state.put(state_keys.NETWORK_MARKER, marker)
    return home


def copy_home(home: Home, database: type[Database] = Database) -> Home:
    """Return an in-memory copy of a home, to act as a backup or clone."""
    copied = database(":memory:")
    copied._connection.deserialize(serialize_database(home))
    return Home(copied)


def serialize_database(owner: HomeOwner) -> bytes:
    """Return the bytes of the database."""
    return _get_home(owner).db._connection.serialize()


def dump_tables(owner: ReadableHome) -> dict[str, list[tuple[Any, ...]]]:
    """Return all rows of all tables."""
    names = _read_rows(owner, "SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY name")
    return {name: _read_rows(owner, f"SELECT * FROM {name}") for (name,) in names}


def get_database(owner: HomeOwner) -> Database:
    """Return the database, for passing to code that needs one. Do not query it directly."""
    return _get_home(owner).db


def get_change_stamp(owner: HomeOwner, *tables: str) -> object:
    """Return a value that changes whenever these tables may have changed."""
    return _get_home(owner).db.get_change_stamp(*tables)


def count_changes(owner: HomeOwner) -> int:
    """Count the rows written since the database was opened."""
    return _get_home(owner).db._connection.total_changes


def get_data_version(owner: HomeOwner) -> int:
    """Return a number that changes whenever another process commits."""
    return _get_home(owner).db.get_data_version()


def in_transaction(owner: HomeOwner) -> bool:
    """Return whether a transaction is open."""
    return _get_home(owner).db._connection.in_transaction


def trace_statements(owner: HomeOwner, action: Callable[[], object]) -> list[str]:
    """Return the SQL statements that `action` runs."""
    statements: list[str] = []
    connection = _get_home(owner).db._connection
    connection.set_trace_callback(statements.append)
    action()
    connection.set_trace_callback(None)
    return statements


def count_query_steps(owner: HomeOwner, action: Callable[[], object]) -> int:
    """Return the number of SQLite's steps for `action`, at least one for each row that it reads."""
    steps: list[None] = []
    connection = _get_home(owner).db._connection
    connection.set_progress_handler(lambda: steps.append(None), 1)
    action()
    connection.set_progress_handler(None, 1)
    return len(steps)


def back_up(owner: HomeOwner, path: str) -> None:
    """Copy all committed data to a new file."""
    _get_home(owner).db._connection.execute("VACUUM INTO ?", (path,))


def checkpoint(owner: HomeOwner) -> None:
    """Move all committed data from the write-ahead log into the database file."""
    _get_home(owner).db.read_one("PRAGMA wal_checkpoint(TRUNCATE)")


def forbid_writing(owner: HomeOwner) -> None:
    """Make all further writes fail."""
    _get_home(owner).db._connection.execute("PRAGMA query_only = 1")


def limit_growth(owner: HomeOwner, pages: int | None) -> None:
    """Let the database grow by at most this many 4 KiB pages, or without limit if None."""
    [[page_count]] = _read_rows(owner, "PRAGMA page_count")
    _get_home(owner).db.read_one(
        f"PRAGMA max_page_count = {2**30 if pages is None else page_count + pages}"
    )


def count_session_rows(owner: ReadableHome) -> dict[str, int]:
    """Count the rows in each table about agent sessions, their messages and their wake-ups."""
    tables = ("agent_session", "agent_sent", "agent_inbox", "agent_wake", "agent_wake_cause")
    return {table: _read_rows(owner, f"SELECT count(*) FROM {table}")[0][0] for table in tables}
