"""Repair: a new epoch after a restored backup, a twin or a lost database; nothing readable is lost.

A new epoch is a clean start of every stream under the same key: what no receipt covers is queued
again, readers know items by id, and authors offer again what the restored cursors lack. No steward
is needed. A damaged database is set aside, and every row that can still be read is carried over.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from peer.core import keys, lock
from peer.core.clock import Clock, Entropy
from peer.core.shared_folder import open_share
from peer.delivery.local_epochs import EpochHistory, load_epoch_history, start_new_epoch
from peer.storage import create_home, open_home
from peer.storage.database import Database
from peer.storage.paths import (
    DATABASE_FILE,
    Identity,
    archive_database,
    delete_database,
    replace_durably,
)
from soma_protocol.errors import DamagedHomeError, HomeError
from soma_protocol.records import record

_RESCUED_SUFFIX = ".rescued"
# What may be better in a moment: nothing may be given up for it.
_TRANSIENT_ERROR_CODES = (
    sqlite3.SQLITE_BUSY,
    sqlite3.SQLITE_CANTOPEN,
    sqlite3.SQLITE_FULL,
    sqlite3.SQLITE_LOCKED,
    sqlite3.SQLITE_NOMEM,
    sqlite3.SQLITE_PERM,
    sqlite3.SQLITE_READONLY,
)

_TABLES = (
    "self",
    "document",
    "hidden",
    "stream",
    "item",
    "attachment",
    "encrypted",
    "own_stream",
    "own_page",
    "own_page_data",
    "receipt",
    "page",
    "damage",
    "own_receipt",
    "neighbour",
    "beats",
    "unripe",
    "quarantine",
    "concern",
    "node",
    "about",
    "edge",
    "evidence",
    "age",
    "erased",
    "proposal",
    "ballot",
    "certificate",
    "support",
    "ask",
    "ask_told",
    "deed",
    "reported",
    "matter",
    "trouble",
    "mentoring",
    "carried",
    "crossing",
    "task",
    "task_after",
    "task_note",
    "session",
)


@record
class RepairResult:
    """What repair did; `salvaged` is None where the database was sound."""

    epoch: str
    queued_again: int
    salvaged: int | None
    set_aside: str | None


def repair_home(folder: str, identity: Identity, clock: Clock, entropy: Entropy) -> RepairResult:
    """Begin a new epoch for the identity in `folder`, over a sound or a rescued database."""
    with lock.try_acquire(folder) as mine:
        if not mine:
            raise HomeError("a tick of this peer is running; try again when it has ended")
        try:
            return _repair_database(folder, identity, clock, entropy)
        except OSError as error:
            raise HomeError(f"{folder} cannot be repaired ({error.strerror}); try again") from error


def _repair_database(
    folder: str, identity: Identity, clock: Clock, entropy: Entropy
) -> RepairResult:
    path = os.path.join(folder, DATABASE_FILE)
    share = open_share(identity.share, identity.name, entropy)
    lives = load_epoch_history(share, identity, keys.list_public_keys(folder))
    try:
        if not os.path.exists(path) and os.path.exists(path + _RESCUED_SUFFIX):
            _swap_in_rescued(path)  # a repair died between two names; what it saved is whole
        with closing(open_home(path)) as home:
            home.db.check_integrity()
            epoch, again = start_new_epoch(home, lives, clock, entropy)
            return RepairResult(epoch, again, None, None)
    except DamagedHomeError:
        pass  # the error must be gone: what it holds open cannot be renamed on Windows
    return _rebuild_database(path, lives, clock, entropy)


def _rebuild_database(
    path: str, epochs: EpochHistory, clock: Clock, entropy: Entropy
) -> RepairResult:
    """A new database beside the damaged one takes its place once it has all that can be saved.

    A death or a full disk on the way leaves the damaged one where it was, to be read again.
    """
    delete_database(path + _RESCUED_SUFFIX)
    with closing(create_home(path + _RESCUED_SUFFIX, entropy.random_bytes)) as home:
        salvaged = _salvage_rows(path, home.db) if os.path.exists(path) else 0
        epoch, again = start_new_epoch(home, epochs, clock, entropy)
        home.db.merge_wal()  # closing would keep quiet about what it cannot bring over
    return RepairResult(epoch, again, salvaged, _swap_in_rescued(path))


def _swap_in_rescued(path: str) -> str | None:
    aside = archive_database(path, "damaged")
    replace_durably(path + _RESCUED_SUFFIX, path)
    return aside


def _salvage_rows(damaged: str, fresh: Database) -> int:
    """Copy every row that a damaged database still gives; returns how many."""
    try:
        # As a URI of its own: a path may hold what a URI has other meanings for.
        old = sqlite3.connect(f"{Path(damaged).absolute().as_uri()}?mode=ro", uri=True)
    except sqlite3.Error as error:
        raise HomeError(f"{damaged} cannot be read now ({error}); try again") from error
    old.text_factory = _decode_text
    with closing(old), fresh.transaction():
        return sum(_copy_table(old, fresh, table) for table in _TABLES)


def _copy_table(old: sqlite3.Connection, fresh: Database, table: str) -> int:
    copied = 0
    known = [row[1] for row in fresh.read(f"PRAGMA table_info({table})")]
    columns = [name for name in known if name in _read_old_columns(old, table, known)]
    for direction in ("ASC", "DESC"):
        # From both ends: a bad page in the middle hides neither what is before nor after it.
        select = f"SELECT {', '.join(columns)} FROM {table} ORDER BY 1 {direction}"
        try:
            for row in _iter_rows(old, select):
                copied += _insert_row(fresh, table, columns, row)
        except _UnreadableError:
            continue
        break
    return copied


def _read_old_columns(old: sqlite3.Connection, table: str, current_columns: list[str]) -> list[str]:
    """What a table had when the damaged database was last opened; later ones have defaults."""
    try:
        found = [str(row[1]) for row in _iter_rows(old, f"PRAGMA table_info({table})")]
    except _UnreadableError:
        found = []
    return found or current_columns


def _decode_text(data: bytes) -> str | None:
    """A cell of text, None where it is none any more: then its row alone is lost, or no value."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return None


class _UnreadableError(Exception):
    """From here on a table of the damaged database gives nothing."""


def _iter_rows(old: sqlite3.Connection, select: str) -> Iterator[tuple[object, ...]]:
    try:
        cursor = old.execute(select)
        while (row := cursor.fetchone()) is not None:
            yield row
    except sqlite3.Error as error:
        # Faults that Python finds itself, in what SQLite gave it, have no code.
        if (
            getattr(error, "sqlite_errorcode", sqlite3.SQLITE_CORRUPT) & 0xFF
            in _TRANSIENT_ERROR_CODES
        ):
            raise HomeError(f"the database cannot be read now ({error}); try again") from error
        raise _UnreadableError from error


def _insert_row(fresh: Database, table: str, columns: list[str], row: tuple[object, ...]) -> int:
    marks = ", ".join("?" * len(row))
    # The new database has an epoch already; the old one, if it can be read, is the true one.
    verb = "REPLACE" if table == "self" else "IGNORE"
    try:
        return fresh.write(
            f"INSERT OR {verb} INTO {table} ({', '.join(columns)}) VALUES ({marks})", *row
        )
    except sqlite3.IntegrityError:
        return 0  # its parent row is lost, so the row means nothing any more
