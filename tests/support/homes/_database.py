"""The database of a home as a whole."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from peer.simulation.faulty_share import Killed
from peer.storage import Home, create_home
from peer.storage.database import Database
from soma_protocol.governance.verify import StewardDocument
from tests.support.homes._base import HomeOwner, ReadableHome, _get_home, _read_rows


class CrashingDatabase(Database):
    """A database in which the process dies at the n-th of its steps: before and after a COMMIT.

    `steps` counts them; `die_at` 0 is never.
    """

    steps = 0
    crash_at = 0

    def kill(self) -> None:
        """Must not return; SQLite rolls back what was under way, as after a crash."""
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
    """The database of a home that was copied to die at a step, counted from now on; 0: at none."""
    database = _get_home(owner).db
    assert isinstance(database, CrashingDatabase), "copy the network with `DyingDatabase`"
    database.steps = 0
    database.crash_at = crash_at
    return database


def make_home(
    random_bytes: Callable[[int], bytes], root: StewardDocument, marker: bytes, now_ms: int
) -> Home:
    """The home in memory of somebody who has just joined."""
    home = create_home(":memory:", random_bytes)
    with home.transaction():
        home.documents.save(root, now_ms)
        home.state.put("marker", marker)
    return home


def copy_home(home: Home, database: type[Database] = Database) -> Home:
    """A copy of a home in memory, as a backup or a twin has it."""
    copied = database(":memory:")
    copied._connection.deserialize(serialize_database(home))
    return Home(copied)


def serialize_database(owner: HomeOwner) -> bytes:
    """All bytes of its database."""
    return _get_home(owner).db._connection.serialize()


def dump_tables(owner: ReadableHome) -> dict[str, list[tuple[Any, ...]]]:
    """Every row of every table."""
    names = _read_rows(owner, "SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY name")
    return {name: _read_rows(owner, f"SELECT * FROM {name}") for (name,) in names}


def get_database(owner: HomeOwner) -> Database:
    """Its database, to hand to code that takes one; not to ask it for rows."""
    return _get_home(owner).db


def get_change_stamp(owner: HomeOwner, *tables: str) -> object:
    """Something that changes whenever these tables may have."""
    return _get_home(owner).db.get_change_stamp(*tables)


def count_changes(owner: HomeOwner) -> int:
    """How many rows it has written since it was opened."""
    return _get_home(owner).db._connection.total_changes


def get_data_version(owner: HomeOwner) -> int:
    """Another number whenever another process has written."""
    return _get_home(owner).db.get_data_version()


def in_transaction(owner: HomeOwner) -> bool:
    """Whether something is begun and not committed."""
    return _get_home(owner).db._connection.in_transaction


def trace_statements(owner: HomeOwner, action: Callable[[], object]) -> list[str]:
    """What `work` asks of its database."""
    said: list[str] = []
    connection = _get_home(owner).db._connection
    connection.set_trace_callback(said.append)
    action()
    connection.set_trace_callback(None)
    return said


def back_up(owner: HomeOwner, path: str) -> None:
    """All that is committed, into a new file."""
    _get_home(owner).db.copy_to(path)


def checkpoint(owner: HomeOwner) -> None:
    """All that is committed stands in the database's file itself."""
    _get_home(owner).db.read_one("PRAGMA wal_checkpoint(TRUNCATE)")


def forbid_writing(owner: HomeOwner) -> None:
    """Whatever it writes from now on fails."""
    _get_home(owner).db._connection.execute("PRAGMA query_only = 1")


def limit_growth(owner: HomeOwner, pages: int | None) -> None:
    """Let it grow by so many pages of 4 KiB and no more; None: as it likes."""
    [[has]] = _read_rows(owner, "PRAGMA page_count")
    _get_home(owner).db.read_one(
        f"PRAGMA max_page_count = {2**30 if pages is None else has + pages}"
    )
