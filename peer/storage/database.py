"""The database of one identity: opening, migrating, and the one way to write.

Rules: writes happen inside `transaction()`, which begins IMMEDIATE, so that two processes of one
identity never interleave; a durable one has reached the disk when the block ends. Time for SQLite
does not exist: callers pass it. Not here: what the tables mean (the stores beside this file).
"""

from __future__ import annotations

import os
import re
import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from functools import lru_cache
from typing import Any

from peer.storage.paths import diagnose_unwritable_disk, make_private_file
from soma_protocol.errors import DamagedHomeError, HomeError, SomaError

BUSY_TIMEOUT_S = 30.0
_MIGRATIONS = os.path.join(os.path.dirname(__file__), "migrations")

# Faults of our own statements, not of the file.
_PROGRAMMING_ERRORS = (
    sqlite3.IntegrityError,
    sqlite3.ProgrammingError,
    sqlite3.InterfaceError,
    sqlite3.DataError,
)

# Faults of a disk that a repair can do something about: others pass, or a person mends the disk.
# READ, SHORT_READ, DATA and CORRUPTFS; Python has no name for what an old SQLite does not know.
_UNREADABLE_CODES = tuple(sqlite3.SQLITE_IOERR | kind << 8 for kind in (1, 2, 32, 33))

Row = tuple[Any, ...]  # column values, in the order of the SELECT
ChangeStamp = tuple[int, int, int]

# Age is told by row numbers (`peer.storage.retention`), so none is given twice. SQLite would begin
# anew where the newest rows are gone.
_NEXT_ROW_ID = (
    "(SELECT max(coalesce((SELECT max(n) FROM {1}), 0),"
    " coalesce((SELECT {0} FROM age ORDER BY day DESC LIMIT 1), 0)) + 1)"
)
NEXT_ITEM_ID_SQL = _NEXT_ROW_ID.format("item", "item")
NEXT_PAGE_ID_SQL = _NEXT_ROW_ID.format("page", "own_page")

_MEMORY = ":memory:"
_SMALL_PAGES = "PRAGMA page_size = 1024"  # most tables of a home in memory hold next to none
# KiB, taken as needed. With the usual 2,000 a thousand messages do not fit: they push out the
# indices, and are written before the commit and again with it.
_CACHE = "PRAGMA cache_size = -8000"
MAX_CACHED_STATEMENTS = (
    512  # a peer that stays uses several hundred, in a cycle: fewer would keep none
)
# A commit that makes the log longer takes twice as long as one that overwrites it: the disk must
# be told the new length, too. So who commits often gives it its full length at once.
_WAL_BYTES = 4 * 1024 * 1024  # at 1,000 pages SQLite begins it from the start again
_COMMITS_BEFORE_PREALLOCATION = 32  # durable ones; a command ends before that
_MAX_CACHED_QUERIES = 200  # answers; those of a tick are some twenty
_find_table_names = re.compile(r"\b(?:FROM|JOIN|INTO|UPDATE) (\w+)").findall


class Database:
    """One connection; `path` may be `:memory:`.

    Where nothing can be written, as in the sandbox of an agent, a copy in memory is read, and takes
    what is not durable.

    `statements_max` of its statements stay compiled, 7 KB each: what 1,000 homes in one process
    must not keep for every one.
    """

    def __init__(
        self, path: str, *, create: bool = False, max_statements: int = MAX_CACHED_STATEMENTS
    ) -> None:
        """Open it; DamagedHomeError where there is none (unless `create`), else HomeError."""
        self.path = path
        self._version: int | None = None  # see `version`
        self._version_pinned = False
        self._commits = self._rollbacks = 0
        self._writes: dict[str, int] = defaultdict(int)  # by table
        self._query_cache: dict[tuple[object, ...], tuple[ChangeStamp, list[Row]]] = {}
        if path != _MEMORY and not create and not os.path.exists(path):
            raise DamagedHomeError(f"{path} is gone; run `peer repair` to begin a new epoch")
        if path != _MEMORY and create:
            make_private_file(path)  # its log and its index get the same mode
        self._inode = None if path == _MEMORY else _get_inode(path)
        try:
            self._read_only = path != _MEMORY and not os.access(
                os.path.dirname(path) or ".", os.W_OK
            )
            self._connection = sqlite3.connect(
                _MEMORY if self._read_only else path,
                timeout=BUSY_TIMEOUT_S,
                isolation_level=None,
                cached_statements=max_statements,
            )
            if self._read_only:
                _copy_read_only(path, self._connection)
            if path == _MEMORY:
                self._connection.execute(_SMALL_PAGES)
            self._connection.execute("PRAGMA secure_delete = ON")  # what is erased is overwritten
            self._connection.execute(_CACHE)
            self._connection.execute("PRAGMA journal_mode = WAL")
            self._connection.execute("PRAGMA synchronous = FULL")
            self._durable = True
            (version,) = self._connection.execute("PRAGMA user_version").fetchone()
            if version == 0 and not create and path != _MEMORY:
                raise _classify_error(path, "it is empty")
            self._migrate(version)
        except sqlite3.DatabaseError as error:
            raise self._translate_error(error) from error
        except OSError as error:  # of our scripts: SQLite has errors of its own
            raise HomeError(
                f"{error.filename or _MIGRATIONS} cannot be read ({error.strerror}); try again, or"
                " install soma-network anew, nothing is lost"
            ) from error

    def copy_to(self, path: str) -> None:
        """Everything that is committed, as a database of its own in a new file."""
        make_private_file(path)
        try:
            self._connection.execute("VACUUM INTO ?", (path,))
        except sqlite3.DatabaseError as error:
            raise self._translate_error(error) from error

    def read(self, sql: str, *values: object) -> list[Row]:
        """All rows of a query."""
        try:
            return self._connection.execute(sql, values).fetchall()
        except sqlite3.DatabaseError as error:
            raise self._translate_error(error) from error

    def read_one(self, sql: str, *values: object) -> Row | None:
        """The first row of a query, or None."""
        try:
            row: Row | None = self._connection.execute(sql, values).fetchone()
        except sqlite3.DatabaseError as error:
            raise self._translate_error(error) from error
        return row

    def require_full_text_search(self) -> None:
        """SomaError where this SQLite cannot make an index of words."""
        used = self.read_one("SELECT sqlite_compileoption_used('ENABLE_FTS5')")
        if used is None or not used[0]:
            raise SomaError("the SQLite of this Python has no full text search (FTS5)")

    def read_cached(self, sql: str, *values: object) -> list[Row]:
        """`read`, answered from memory while none of the tables changed. Not to be changed."""
        question = (sql, values)
        stamp = self.get_change_stamp(*_extract_tables(sql))
        found = self._query_cache.get(question)
        if found is None or found[0] != stamp:
            if len(self._query_cache) >= _MAX_CACHED_QUERIES:
                self._query_cache.clear()
            found = self._query_cache[question] = (stamp, self.read(sql, *values))
        return found[1]

    def get_change_stamp(self, *tables: str) -> ChangeStamp:
        """Something that changes whenever what is read from these tables may have changed."""
        writes = 0
        for table in tables:
            writes += self._writes[table]
        return self.get_data_version(), self._rollbacks, writes

    def get_data_version(self) -> int:
        """Another number whenever another process has written.

        Inside a transaction none can, so this is asked once in each; and once in a `glance`.
        """
        if self._version is not None:
            return self._version
        if self.path == _MEMORY:
            return 0
        version: int = self.read("PRAGMA data_version")[0][0]
        if self._version_pinned or self._connection.in_transaction:
            self._version = version
        return version

    @contextmanager
    def pin_data_version(self) -> Iterator[None]:
        """What others write during the block is noticed after it, or in the next transaction.

        For many small questions in a row: whether somebody has written costs more than an answer.
        One inside another looks anew, and ends both.
        """
        self._version_pinned = True
        self._version = None
        try:
            yield
        finally:
            self._version_pinned = False
            self._version = None

    def get_next_row_id(self, expression: str) -> int:
        """The next row number, of `next_item` or `next_page`: asked once for many rows."""
        row = self.read_one(f"SELECT {expression}")
        assert row is not None
        return int(row[0])

    def write(self, sql: str, *values: object) -> int:
        """One change, inside a transaction; returns the number of rows it touched."""
        touched = self._connection.execute(sql, values).rowcount
        if touched:
            self._record_write(sql)
        return touched

    def write_many(self, sql: str, rows: Sequence[Row]) -> int:
        """One change for each row, inside a transaction; returns how many rows they touched."""
        if not rows:
            return 0
        self._record_write(sql)
        return max(self._connection.executemany(sql, rows).rowcount, 0)

    def insert(self, sql: str, *values: object) -> int:
        """One INSERT inside a transaction; its rowid."""
        self._record_write(sql)
        return self._connection.execute(sql, values).lastrowid or 0

    def _record_write(self, sql: str) -> None:
        for table in _extract_tables(sql):
            self._writes[table] += 1

    @contextmanager
    def transaction(self, *, durable: bool = True) -> Iterator[None]:
        """Everything in the block happens, or nothing; durable: also after a loss of power.

        A transaction that is not durable is atomic and ordered all the same, and becomes durable
        with the next one that is: for what can be found out or done again.
        """
        execute = self._connection.execute
        if durable and self._read_only:
            raise _classify_error(self.path, "readonly")
        try:
            if durable != self._durable and self.path != _MEMORY:
                execute(f"PRAGMA synchronous = {'FULL' if durable else 'NORMAL'}")
                self._durable = durable
            execute("BEGIN IMMEDIATE")
            self._version = None
            try:
                self._commits += durable
                if (
                    durable
                    and self._commits == _COMMITS_BEFORE_PREALLOCATION
                    and self.path != _MEMORY
                ):
                    self._preallocate_wal()
                yield
                execute("COMMIT")
            except BaseException:  # also a death in the block: nothing of it may stay
                self._rollbacks += 1
                if self._connection.in_transaction:  # some faults of the disk end it themselves
                    execute("ROLLBACK")
                raise
        except sqlite3.DatabaseError as error:
            raise self._translate_error(error) from error
        finally:
            self._version = None

    @contextmanager
    def limit_lock_wait(self, timeout_ms: int) -> Iterator[None]:
        """Wait at most `timeout_ms` for another process's write lock inside the block."""
        self.read(f"PRAGMA busy_timeout = {timeout_ms}")
        try:
            yield
        finally:
            self.read(f"PRAGMA busy_timeout = {BUSY_TIMEOUT_S * 1000:.0f}")

    def _preallocate_wal(self) -> None:
        """Fill the log with zeros, in which SQLite finds no frame; inside a transaction.

        Where the disk has no room for that, the log stays as it was, and grows as it is needed.
        """
        with suppress(OSError), open(f"{self.path}-wal", "r+b", buffering=0) as file:
            if not self._inode or self._inode != _get_inode(self.path):
                return  # a repair has put another database there, whose lock this does not hold
            size = file.seek(0, os.SEEK_END)
            zeros = bytes(max(_WAL_BYTES - size, 0))
            written = 0
            try:
                written = file.write(zeros)
            finally:
                if written < len(zeros):
                    file.truncate(size)

    def purge_deleted(self, fts_tables: Iterable[str]) -> bool:
        """Overwrite what was deleted: in these indices of words, and in the log. False: not now.

        FTS5 keeps deleted words in older parts of an index until these are merged.
        """
        try:
            for table in fts_tables:
                if self.read_one("SELECT 1 FROM sqlite_master WHERE name = ?", table) is not None:
                    with self.transaction(durable=False):
                        self._connection.execute(
                            f"INSERT INTO {table} ({table}) VALUES ('optimize')"
                        )
            row = self.read_one("PRAGMA wal_checkpoint(TRUNCATE)")
        except sqlite3.DatabaseError as error:
            raise self._translate_error(error) from error
        return row is not None and not row[0]  # 1: another process reads what is older

    def atomic(self, *, durable: bool = False) -> AbstractContextManager[None]:
        """All or nothing, as a part of the transaction in which this happens, or as one alone."""
        if self._connection.in_transaction:
            return self.savepoint()
        return self.transaction(durable=durable)

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """A part of a transaction that can fail alone."""
        self._connection.execute("SAVEPOINT part")
        try:
            yield
        except BaseException:  # as in `transaction`
            self._rollbacks += 1
            self._connection.execute("ROLLBACK TO part")
            raise
        finally:
            self._connection.execute("RELEASE part")

    def check_integrity(self) -> None:
        """HomeError unless the whole file is sound."""
        (verdict,) = self.read("PRAGMA quick_check(1)")[0]
        if verdict != "ok":
            raise _classify_error(self.path, str(verdict))

    def merge_wal(self) -> None:
        """Bring everything from the log into the one file; HomeError where that cannot be done."""
        (mode,) = self.read("PRAGMA journal_mode = DELETE")[0]
        if mode != "delete":
            raise HomeError(f"{self.path} is still in use ({mode}); try again in a moment")

    def close(self) -> None:
        """Let go of the file."""
        self._connection.close()

    def __del__(self) -> None:
        """Whoever forgets a home lets go of its file, too."""
        if hasattr(self, "_connection"):
            # Another thread's search for garbage may have come here. It may not call this; but
            # the connection ends with its last name, and lets go of the file by itself.
            with suppress(sqlite3.ProgrammingError):
                self._connection.close()

    def _translate_error(self, error: sqlite3.DatabaseError) -> Exception:
        """What a disk or a foreign hand did to the file is HomeError; our own mistakes stay."""
        return (
            error
            if isinstance(error, _PROGRAMMING_ERRORS)
            else _classify_error(self.path, str(error), getattr(error, "sqlite_errorcode", 0))
        )

    def _migrate(self, version: int) -> None:
        """Take every step that this database has not taken yet, each as a whole."""
        steps = _list_migrations()
        if version > len(steps):
            raise HomeError(
                f"{self.path} was written by a newer version; upgrade soma-network on this machine"
            )
        if self.path == _MEMORY:
            _get_empty_template().backup(self._connection)
            return
        for number, path in enumerate(steps[version:], start=version + 1):
            with self.transaction():
                # Another process may have done this step while we waited for our turn.
                if self._connection.execute("PRAGMA user_version").fetchone()[0] < number:
                    _run_migration(self._connection, number, path)


def _get_inode(path: str) -> int | None:
    with suppress(OSError):
        return os.stat(path).st_ino
    return None


def _copy_read_only(path: str, target: sqlite3.Connection) -> None:
    """What is in a file whose folder takes no log; somebody else's may be there."""
    address = path.replace("%", "%25").replace("?", "%3f").replace("#", "%23")
    still = "" if os.path.exists(f"{path}-wal") else "&immutable=1"
    with closing(sqlite3.connect(f"file:{address}?mode=ro{still}", uri=True)) as there:
        there.backup(target)


def _list_migrations() -> list[str]:
    """The scripts that make a database: the first all tables, each later one a change to them."""
    return sorted(entry.path for entry in os.scandir(_MIGRATIONS) if entry.name.endswith(".sql"))


def _run_migration(connection: sqlite3.Connection, number: int, path: str) -> None:
    with open(path, encoding="utf-8") as file:
        for statement in _split_statements(file):
            connection.execute(statement)
    connection.execute(f"PRAGMA user_version = {number}")


@lru_cache(maxsize=1)
def _get_empty_template() -> sqlite3.Connection:
    """A home in memory that is still empty: copying it takes a tenth of the time of the scripts."""
    connection = sqlite3.connect(_MEMORY, isolation_level=None, check_same_thread=False)
    connection.execute(_SMALL_PAGES)
    for number, path in enumerate(_list_migrations(), start=1):
        _run_migration(connection, number, path)
    return connection


@lru_cache(maxsize=512)
def _extract_tables(sql: str) -> tuple[str, ...]:
    """The tables that a statement names."""
    return tuple(set(_find_table_names(sql)))


def _split_statements(lines: Iterable[str]) -> Iterator[str]:
    statement = ""
    for line in lines:
        statement += line
        if line.endswith(";\n") and sqlite3.complete_statement(statement):
            yield statement
            statement = ""


def _classify_error(path: str, message: str, code: int = 0) -> HomeError:
    """Only what has no other cause is damage: a repair puts the database aside."""
    if "locked" in message:
        return HomeError(f"{path} is locked by another process; try again in a moment")
    if "full" in message:
        return HomeError(f"the disk of {path} is full; make room and try again, nothing is lost")
    if "readonly" in message or "unable to open" in message or code & 0xFF == sqlite3.SQLITE_IOERR:
        mend = diagnose_unwritable_disk(path)
        if mend is not None:
            return HomeError(f"{path} cannot be written; {mend}, nothing is lost")
    if "readonly" in message or "unable to open" in message:
        return HomeError(
            f"{path} cannot be written ({message}); run `peer doctor` to see who owns it"
        )
    if code & 0xFF == sqlite3.SQLITE_IOERR and code not in _UNREADABLE_CODES:
        return HomeError(f"the disk of {path} has a fault ({message}); mend it and try again")
    return DamagedHomeError(
        f"{path} is damaged ({message}); run `peer repair`, which keeps what can still be read"
    )
