"""The database of a home as a whole."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from peer.storage import Home, create_home
from peer.storage.database import Database
from protocol.governance.authority import StewardDocument
from registry.faulty import Killed
from tests.homes._base import Readable, Whose, _home, _read


class DyingDatabase(Database):
    """A database in which the process dies at the n-th of its steps: before and after a COMMIT.

    `steps` counts them; `die_at` 0 is never.
    """

    steps = 0
    die_at = 0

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
        if self.steps == self.die_at:
            self.kill()


def dying(whose: Whose, die_at: int = 0) -> DyingDatabase:
    """The database of a home that was copied to die at a step, counted from now on; 0: at none."""
    database = _home(whose).db
    assert isinstance(database, DyingDatabase), "copy the network with `DyingDatabase`"
    database.steps, database.die_at = 0, die_at
    return database


def new_home(draw: Callable[[int], bytes], root: StewardDocument, marker: bytes, at: int) -> Home:
    """The home in memory of somebody who has just joined."""
    home = create_home(":memory:", draw)
    with home.transaction():
        home.documents.remember(root, at)
        home.state.put("marker", marker)
    return home


def copy_home(home: Home, database: type[Database] = Database) -> Home:
    """A copy of a home in memory, as a backup or a twin has it."""
    copied = database(":memory:")
    copied._connection.deserialize(image(home))
    return Home(copied)


def image(whose: Whose) -> bytes:
    """All bytes of its database."""
    return _home(whose).db._connection.serialize()


def tables(whose: Readable) -> dict[str, list[tuple[Any, ...]]]:
    """Every row of every table."""
    names = _read(whose, "SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY name")
    return {name: _read(whose, f"SELECT * FROM {name}") for (name,) in names}


def database_of(whose: Whose) -> Database:
    """Its database, to hand to code that takes one; not to ask it for rows."""
    return _home(whose).db


def stamp(whose: Whose, *of: str) -> object:
    """Something that changes whenever these tables may have."""
    return _home(whose).db.stamp(*of)


def changes(whose: Whose) -> int:
    """How many rows it has written since it was opened."""
    return _home(whose).db._connection.total_changes


def changes_by_others(whose: Whose) -> int:
    """Another number whenever another process has written."""
    return _home(whose).db.version()


def in_transaction(whose: Whose) -> bool:
    """Whether something is begun and not committed."""
    return _home(whose).db._connection.in_transaction


def statements(whose: Whose, work: Callable[[], object]) -> list[str]:
    """What `work` asks of its database."""
    said: list[str] = []
    connection = _home(whose).db._connection
    connection.set_trace_callback(said.append)
    work()
    connection.set_trace_callback(None)
    return said


def back_up(whose: Whose, path: str) -> None:
    """All that is committed, into a new file."""
    _home(whose).db.copy_to(path)


def checkpoint(whose: Whose) -> None:
    """All that is committed stands in the database's file itself."""
    _home(whose).db.one("PRAGMA wal_checkpoint(TRUNCATE)")


def forbid_writing(whose: Whose) -> None:
    """Whatever it writes from now on fails."""
    _home(whose).db._connection.execute("PRAGMA query_only = 1")


def leave_room(whose: Whose, pages: int | None) -> None:
    """Let it grow by so many pages of 4 KiB and no more; None: as it likes."""
    [[has]] = _read(whose, "PRAGMA page_count")
    _home(whose).db.one(f"PRAGMA max_page_count = {2**30 if pages is None else has + pages}")
