"""The SQLite connection of a home: opening, transactions and query caching.

All writes happen inside `transaction()`. It begins IMMEDIATE, so two processes of one identity
never interleave, and a durable transaction is on disk when its block ends. SQL never reads the
clock; callers pass times in. The other modules of this package give the tables their meaning.
"""

from __future__ import annotations

import os
import re
import sqlite3
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from functools import lru_cache
from typing import Any

from peer.home.extension_points import list_manifests
from peer.home.manifest import Manifest
from peer.home.storage.paths import diagnose_unwritable_disk, make_private_file
from peer.home.storage.reserve import make_room, release_reserve
from soma_protocol.errors import DamagedHomeError, HomeError, SomaError

BUSY_TIMEOUT_S = 30.0
SCHEMA_VERSION = 24  # Stored as SQLite's `user_version`.
_SCHEMA_PATH = os.path.join(os.path.dirname(__file__), "schema.sql")
_SELECT_SCRIPTS_STAMP = "SELECT value FROM key_value WHERE name = 'extension_tables'"
# The key that is set until erasures have reached the extensions that were absent at the time.
REPEAT_ERASURES_KEY = "repeat_erasures"
_REQUEST_REPEATED_ERASURES = (
    f"REPLACE INTO key_value SELECT '{REPEAT_ERASURES_KEY}', 1"
    " WHERE EXISTS (SELECT 1 FROM item WHERE state = 'erased')"
)

# These errors are bugs in the SQL, not problems with the file.
_PROGRAMMING_ERRORS = (
    sqlite3.IntegrityError,
    sqlite3.ProgrammingError,
    sqlite3.InterfaceError,
    sqlite3.DataError,
)

# The I/O errors that `peer member repair` can help with: READ, SHORT_READ, DATA and CORRUPTFS.
# Others are transient or need the disk fixed. Python has no names for them with an old SQLite.
_UNREADABLE_CODES = tuple(sqlite3.SQLITE_IOERR | kind << 8 for kind in (1, 2, 32, 33))

_MAX_BOUND_VALUES = 500  # Per query.

Row = tuple[Any, ...]  # Column values, in the order of the SELECT.
ChangeStamp = tuple[int, int, int]

# Retention derives age from row ids (`peer.home.storage.mail.retention`), so an id must never be
# reused. SQLite would reuse the ids of deleted newest rows.
_NEXT_ROW_ID = (
    "(SELECT max(coalesce((SELECT max(row_id) FROM {1}), 0),"
    " coalesce((SELECT {0} FROM age_cutoff ORDER BY day DESC LIMIT 1), 0)) + 1)"
)
NEXT_ITEM_ID_SQL = _NEXT_ROW_ID.format("item_row_id", "item")
NEXT_PAGE_ID_SQL = _NEXT_ROW_ID.format("page_row_id", "outgoing_page")

_MEMORY = ":memory:"
_SMALL_PAGES = "PRAGMA page_size = 1024"  # Most tables of an in-memory home are nearly empty.
# In KiB, allocated on demand. A thousand messages do not fit into the default of 2,000: they evict
# the indexes and are written twice.
_CACHE = "PRAGMA cache_size = -8000"
# A daemon cycles through several hundred statements, so a smaller cache would never hit.
MAX_CACHED_STATEMENTS = 512
_MAX_CACHED_QUERIES = 200  # A tick uses about twenty.
_find_table_names = re.compile(r"\b(?:FROM|JOIN|INTO|UPDATE) (\w+)").findall


class Database:
    """A connection to a home's SQLite database, with transactions and a query cache.

    If the database's directory is read-only, as in an agent's sandbox, an in-memory copy is used.
    That copy accepts only non-durable transactions.

    Attributes:
        wait_for_room: Called before a transaction while the disk is full. It returns False to let
            the transaction proceed, and probably fail.
    """

    def __init__(self, path: str, *, create: bool = False) -> None:
        """Open the database, and create its tables if it is new.

        Args:
            path: The database file, or `:memory:`.
            create: Whether to create the file if it does not exist.

        Raises:
            DamagedHomeError: The file is missing, empty or corrupt.
            HomeError: The file cannot be opened for another reason.
        """
        self.path = path
        self.wait_for_room: Callable[[], bool] = lambda: False
        self._folder = "" if path == _MEMORY else os.path.dirname(path) or "."
        self._make_room()  # Even a reader creates the index of the write-ahead log.
        self._version: int | None = None  # Cached by `get_data_version`.
        self._version_pinned = False
        self._rollbacks = 0
        self._writes: dict[str, int] = defaultdict(int)  # Write counts by table.
        self._query_cache: dict[tuple[object, ...], tuple[ChangeStamp, list[Row]]] = {}
        if path != _MEMORY and not create and not os.path.exists(path):
            raise DamagedHomeError(
                f"{path} is missing", "run `peer member repair` to create a new database"
            )
        if path != _MEMORY and create:
            make_private_file(path)  # SQLite gives the WAL and its index the same mode.
        try:
            self._read_only = path != _MEMORY and not os.access(self._folder, os.W_OK)
            self._connection = sqlite3.connect(
                _MEMORY if self._read_only else path,
                timeout=BUSY_TIMEOUT_S,
                isolation_level=None,
                cached_statements=MAX_CACHED_STATEMENTS,
            )
            if self._read_only:
                _copy_read_only(path, self._connection)
            if path == _MEMORY:
                self._connection.execute(_SMALL_PAGES)
            self._connection.execute("PRAGMA secure_delete = ON")  # Overwrite erased content.
            self._connection.execute(_CACHE)
            # Without this, commits and checkpoints on macOS stay in the disk's cache.
            self._connection.execute("PRAGMA fullfsync = ON")
            self._connection.execute("PRAGMA journal_mode = WAL")
            self._connection.execute("PRAGMA synchronous = FULL")
            self._durable = True
            (version,) = self._connection.execute("PRAGMA user_version").fetchone()
            if version == 0 and not create and path != _MEMORY:
                raise _make_damage_error(path, "it is empty")
            self._ensure_schema(version)
        except sqlite3.DatabaseError as error:
            raise self._translate_error(error) from error
        except OSError as error:
            # From reading the schema; SQLite raises its own errors.
            raise HomeError(
                f"cannot read {error.filename} ({error.strerror})",
                "try again or reinstall soma-network; no data is lost",
            ) from error

    def _make_room(self) -> None:
        while self._folder and not make_room(self._folder) and self.wait_for_room():
            pass

    def read(self, sql: str, *values: object) -> list[Row]:
        """Run a query and return all rows."""
        try:
            return self._connection.execute(sql, values).fetchall()
        except sqlite3.DatabaseError as error:
            raise self._translate_error(error) from error

    def read_batched(
        self, sql: str, listed: Iterable[str] | Iterable[int], *values: object
    ) -> list[Row]:
        """Run a query for each batch of a long list, and return all rows.

        Args:
            sql: The query, in which `:batch` stands for the parameters of one batch.
            listed: The list. It is sorted, so the order of batches does not depend on a set's.
            values: The parameters that precede `:batch`.
        """
        ordered = sorted(listed)
        rows = []
        for start in range(0, len(ordered), _MAX_BOUND_VALUES):
            batch = ordered[start : start + _MAX_BOUND_VALUES]
            rows += self.read(sql.replace(":batch", make_placeholders(batch)), *values, *batch)
        return rows

    def read_one(self, sql: str, *values: object) -> Row | None:
        """Run a query and return its first row, or None."""
        try:
            row: Row | None = self._connection.execute(sql, values).fetchone()
        except sqlite3.DatabaseError as error:
            raise self._translate_error(error) from error
        return row

    def read_int(self, sql: str, *values: object) -> int:
        """Return the first value of a query's first row, or 0 if there is none or it is NULL."""
        row = self.read_one(sql, *values)
        return 0 if row is None else int(row[0] or 0)

    def require_full_text_search(self) -> None:
        """Raise `SomaError` if SQLite was built without FTS5."""
        row = self.read_one("SELECT sqlite_compileoption_used('ENABLE_FTS5')")
        if row is None or not row[0]:
            raise SomaError(
                "full-text search is unavailable", "use a Python whose SQLite includes FTS5"
            )

    def read_cached(self, sql: str, *values: object) -> list[Row]:
        """Run a query, caching the result until its tables change. Do not modify the result."""
        key = (sql, values)
        stamp = self.get_change_stamp(*_extract_tables(sql))
        entry = self._query_cache.get(key)
        if entry is None or entry[0] != stamp:
            if len(self._query_cache) >= _MAX_CACHED_QUERIES:
                self._query_cache.clear()
            entry = self._query_cache[key] = (stamp, self.read(sql, *values))
        return entry[1]

    def get_change_stamp(self, *tables: str) -> ChangeStamp:
        """Return a value that changes whenever any of these tables may have changed."""
        writes = 0
        for table in tables:
            writes += self._writes[table]
        return self.get_data_version(), self._rollbacks, writes

    def get_data_version(self) -> int:
        """Return a number that changes whenever another process commits.

        The number is read only once per transaction or `pin_data_version` block.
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
        """Check for other processes' commits only once during the block.

        That check costs more than a cached query, so this speeds up a series of small reads.
        Commits are noticed after the block or in the next transaction. A nested block checks again,
        and its end also ends the outer one.
        """
        self._version_pinned = True
        self._version = None
        try:
            yield
        finally:
            self._version_pinned = False
            self._version = None

    def write(self, sql: str, *values: object) -> int:
        """Run a modifying statement inside a transaction, and return the number of changed rows."""
        row_count = self._connection.execute(sql, values).rowcount
        if row_count:
            self._record_write(sql)
        return row_count

    def write_many(self, sql: str, rows: Sequence[Row]) -> int:
        """Run a statement once per row inside a transaction, and return how many rows changed."""
        if not rows:
            return 0
        self._record_write(sql)
        return max(self._connection.executemany(sql, rows).rowcount, 0)

    def insert(self, sql: str, *values: object) -> int:
        """Run an INSERT inside a transaction, and return the new row id."""
        self._record_write(sql)
        return self._connection.execute(sql, values).lastrowid or 0

    def _record_write(self, sql: str) -> None:
        for table in _extract_tables(sql):
            self._writes[table] += 1

    @contextmanager
    def transaction(self, *, durable: bool = True) -> Iterator[None]:
        """Commit all writes in the block atomically, or roll them back if it raises.

        Args:
            durable: Whether the commit must survive a power loss. A non-durable commit is still
                atomic and ordered, and becomes durable with the next durable one. Use it for data
                that can be recomputed.

        Raises:
            HomeError: The database is locked, full, read-only or damaged.
        """
        execute = self._connection.execute
        if durable and self._read_only:
            raise classify_error(self.path, "readonly", sqlite3.SQLITE_READONLY)
        self._make_room()
        try:
            if durable != self._durable and self.path != _MEMORY:
                execute(f"PRAGMA synchronous = {'FULL' if durable else 'NORMAL'}")
                self._durable = durable
            execute("BEGIN IMMEDIATE")
            self._version = None
            try:
                yield
                execute("COMMIT")
            except BaseException:  # Also roll back on interrupts and simulated crashes.
                self._rollbacks += 1
                # Some disk errors end the transaction themselves.
                if self._connection.in_transaction:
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

    def purge_deleted(self, table: str) -> bool:
        """Overwrite deleted text in a full-text table and in the write-ahead log.

        FTS5 keeps deleted words in old index segments until these are merged.

        Returns:
            False if a reader in another process prevented it, so that it must be retried.
        """
        try:
            if self.read_one("SELECT 1 FROM sqlite_master WHERE name = ?", table) is not None:
                with self.transaction(durable=False):
                    self._connection.execute(f"INSERT INTO {table} ({table}) VALUES ('optimize')")
            row = self.read_one("PRAGMA wal_checkpoint(TRUNCATE)")
        except sqlite3.DatabaseError as error:
            raise self._translate_error(error) from error
        # The first column is 1 if the checkpoint was blocked.
        return row is not None and not row[0]

    def atomic(self, *, durable: bool = False) -> AbstractContextManager[None]:
        """Return a savepoint if a transaction is open, and a new transaction otherwise."""
        if self._connection.in_transaction:
            return self.savepoint()
        return self.transaction(durable=durable)

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """Roll back only this block's writes if it raises. Requires an open transaction."""
        self._connection.execute("SAVEPOINT part")
        try:
            yield
        except BaseException:  # Also roll back on interrupts and simulated crashes.
            self._rollbacks += 1
            if self._connection.in_transaction:  # A full disk ends the whole transaction.
                self._connection.execute("ROLLBACK TO part")
            raise
        finally:
            if self._connection.in_transaction:
                self._connection.execute("RELEASE part")

    def check_integrity(self) -> None:
        """Run SQLite's quick check, and raise `HomeError` if the file is damaged."""
        (verdict,) = self.read("PRAGMA quick_check(1)")[0]
        if verdict != "ok":
            raise _make_damage_error(self.path, str(verdict))

    def merge_wal(self) -> None:
        """Merge the write-ahead log into the main file, so that the file can be moved alone.

        Raises:
            HomeError: Another process is using the database.
        """
        (mode,) = self.read("PRAGMA journal_mode = DELETE")[0]
        if mode != "delete":
            raise HomeError(f"{self.path} is still in use ({mode})", "try again in a moment")

    def release_memory(self) -> None:
        """Free the page cache, for a connection that stays open while it is idle."""
        self.read("PRAGMA shrink_memory")

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def __del__(self) -> None:
        """Close the connection if its owner did not."""
        if hasattr(self, "_connection"):
            # The garbage collector may run this in another thread, where closing is not allowed.
            # The connection then closes itself when it is freed.
            with suppress(sqlite3.ProgrammingError):
                self._connection.close()

    def _translate_error(self, error: sqlite3.DatabaseError) -> Exception:
        """Convert a disk or file error to `HomeError`, and leave programming errors alone."""
        if isinstance(error, _PROGRAMMING_ERRORS):
            return error
        # Errors that Python detects in the data returned by SQLite have no error code.
        code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_CORRUPT)
        translated = classify_error(self.path, str(error), code)
        if self._folder and code & 0xFF in (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR):
            release_reserve(self._folder)  # The free space does not reveal an exhausted quota.
        return translated

    def _ensure_schema(self, version: int) -> None:
        """Create the tables of a new database, and refuse that of another version."""
        if 0 < version < SCHEMA_VERSION:  # `peer.service.migration` runs before this.
            raise HomeError(
                f"{self.path} was written by an earlier version, and was left unchanged",
                "run `peer status`; if it is from a backup, first restore its identity.json too",
            )
        if version > SCHEMA_VERSION:
            raise HomeError(
                f"{self.path} was written by a newer version",
                "upgrade soma-network on this machine",
            )
        if self.path == _MEMORY:
            _get_empty_template().backup(self._connection)
        elif version == 0:
            with self.transaction():
                # Another process may have done the work during the wait for the lock.
                (version,) = self._connection.execute("PRAGMA user_version").fetchone()
                if version == 0:
                    create_schema(self._connection)
        self._ensure_extension_tables()

    def _ensure_extension_tables(self) -> None:
        """Create the missing tables of the extensions, if their scripts are new to this home."""
        stamp = _read_extension_scripts()[1]
        if self._connection.execute(_SELECT_SCRIPTS_STAMP).fetchone() != (stamp,):
            with self.transaction(durable=not self._read_only):
                _create_extension_tables(self._connection)
                self._connection.execute(_REQUEST_REPEATED_ERASURES)


class Store:
    """The base class of a group of queries that run on a home's shared connection."""

    def __init__(self, db: Database) -> None:
        self._db = db


def make_placeholders(values: Sequence[object]) -> str:
    """Return one SQL parameter for each value, separated by commas."""
    return ", ".join("?" * len(values))


def connect_read_only(path: str) -> sqlite3.Connection:
    """Open a database without creating a write-ahead log for it, or raise `sqlite3.Error`."""
    uri_path = path.replace("%", "%25").replace("?", "%3f").replace("#", "%23")
    immutable = "" if os.path.exists(f"{path}-wal") else "&immutable=1"
    return sqlite3.connect(f"file:{uri_path}?mode=ro{immutable}", uri=True)


def _copy_read_only(path: str, target: sqlite3.Connection) -> None:
    """Copy a database from a read-only directory, including another process's write-ahead log."""
    with closing(connect_read_only(path)) as source:
        source.backup(target)


def run_script(connection: sqlite3.Connection, path: str) -> None:
    """Run a file of SQL inside the caller's transaction, which `executescript` would commit."""
    with open(path, encoding="utf-8") as file:
        for statement in _split_statements(file):
            connection.execute(statement)


def create_schema(connection: sqlite3.Connection) -> None:
    """Create the tables of the core and of the installed extensions."""
    run_script(connection, _SCHEMA_PATH)
    _create_extension_tables(connection)
    connection.execute(f"PRAGMA user_version = {SCHEMA_VERSION}")


def _create_extension_tables(connection: sqlite3.Connection) -> None:
    scripts, stamp = _read_extension_scripts()
    for manifest, script in scripts.items():
        try:
            for statement in _split_statements(script.splitlines(keepends=True)):
                connection.execute(statement)
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode != sqlite3.SQLITE_ERROR:  # The disk is at fault.
                raise
            raise manifest.make_error(f"has invalid SQL in {manifest.tables} ({error})") from error
    connection.execute("REPLACE INTO key_value VALUES ('extension_tables', ?)", (stamp,))


@lru_cache(maxsize=1)
def _read_extension_scripts() -> tuple[dict[Manifest, str], int]:
    """Return the SQL that creates the tables of each extension, and the checksum of all."""
    scripts = {}
    for manifest in list_manifests():
        if manifest.tables:
            try:
                with open(manifest.get_path(manifest.tables), encoding="utf-8") as file:
                    scripts[manifest] = f"{file.read()}\n"
            except FileNotFoundError as error:
                raise manifest.make_error(f"lacks its file {manifest.tables}") from error
    return scripts, zlib.crc32("".join(scripts.values()).encode())


@lru_cache(maxsize=1)
def _get_empty_template() -> sqlite3.Connection:
    """Return an empty in-memory database, which is much faster to copy than to create."""
    connection = sqlite3.connect(_MEMORY, isolation_level=None, check_same_thread=False)
    connection.execute(_SMALL_PAGES)
    create_schema(connection)
    return connection


@lru_cache(maxsize=512)
def _extract_tables(sql: str) -> tuple[str, ...]:
    """Return the names of the tables in a SQL statement."""
    return tuple(set(_find_table_names(sql)))


def _split_statements(lines: Iterable[str]) -> Iterator[str]:
    statement = ""
    for line in lines:
        statement += line
        if line.endswith(";\n") and sqlite3.complete_statement(statement):
            yield statement
            statement = ""


def classify_error(path: str, message: str, code: int) -> HomeError:
    """Convert a SQLite result code to a `HomeError` that suggests a fix.

    Damage is the last resort, because `peer member repair` replaces the database.
    """
    primary_code = code & 0xFF  # The higher bits hold the extended result code.
    is_unwritable = primary_code in (sqlite3.SQLITE_READONLY, sqlite3.SQLITE_CANTOPEN)
    if primary_code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
        return HomeError(f"{path} is locked by another process", "try again in a moment")
    if primary_code == sqlite3.SQLITE_FULL:
        return HomeError(
            f"the disk that holds {path} is full", "free up space and try again; no data is lost"
        )
    if is_unwritable or primary_code == sqlite3.SQLITE_IOERR:
        fix = diagnose_unwritable_disk(path)
        if fix is not None:
            return HomeError(f"cannot write {path}", f"{fix}; no data is lost")
    if is_unwritable:
        return HomeError(f"cannot write {path} ({message})", "run `peer doctor` to check its owner")
    if primary_code == sqlite3.SQLITE_IOERR and code not in _UNREADABLE_CODES:
        return HomeError(
            f"the disk that holds {path} reported an error ({message})",
            "fix the disk and try again",
        )
    return _make_damage_error(path, message)


def _make_damage_error(path: str, message: str) -> DamagedHomeError:
    return DamagedHomeError(
        f"{path} is damaged ({message})",
        "run `peer member repair` to recover the data that is still readable",
    )
