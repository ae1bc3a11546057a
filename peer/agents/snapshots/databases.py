"""Treat a SQLite database and the files beside it as one (SNAPSHOT-9).

A log or a journal fits only one state of its database, and SQLite applies it to any. An undo
therefore compares databases after a checkpoint, and restores a single file that needs no other.

SQLite gets only copies, and never a rollback journal, which can name any file for it to delete.
"""

from __future__ import annotations

import os
import sqlite3
import tempfile
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from typing import IO

from peer.agents.snapshots.scan import MAX_FILE_BYTES, find_database
from peer.agents.snapshots.store import (
    SCRATCH_FOLDER,
    FileVersion,
    Snapshot,
    SnapshotStore,
    add_blob,
    hash_blob,
)
from peer.platform.sqlite_files import COMPANION_SUFFIXES

_DAMAGE_CODES = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


class InconsistentError(Exception):
    """A snapshot holds no consistent state of a database."""


def list_database_files(database: str) -> list[str]:
    """Return the paths that a database and its files would have."""
    return [database + suffix for suffix in ("", *COMPANION_SUFFIXES)]


def find_databases(store: SnapshotStore, paths: Iterable[str], *snapshots: Snapshot) -> list[str]:
    """Return the databases to which some paths belong in any of the snapshots."""
    stems = {path.removesuffix(suffix) for path in paths for suffix in COMPANION_SUFFIXES}
    versions = {
        (path, snapshot.files[path].blob)
        for stem in stems
        for path in list_database_files(stem)
        for snapshot in snapshots
        if path in snapshot.files
    }
    contents = store.read_objects([blob for _, blob in versions])
    databases = {
        find_database(path, content) for (path, _), content in zip(versions, contents, strict=True)
    }
    # Of a database that is too large, snapshots hold only the files beside it.
    omitted = {stem for stem in stems for snapshot in snapshots if stem in snapshot.omitted}
    databases |= {
        stem for stem in omitted for path, _ in versions if path in list_database_files(stem)[1:]
    }
    return sorted(stems & databases)


def get_state(snapshot: Snapshot, database: str) -> list[FileVersion | None]:
    """Return the versions of a database, its log and its journal. An empty log counts as none."""
    sidecars = (snapshot.files.get(database + suffix) for suffix in ("-wal", "-journal"))
    versions = (version if version and version.size_bytes else None for version in sidecars)
    return [snapshot.files.get(database), *versions]


def is_complete(snapshot: Snapshot, database: str) -> bool:
    """Return whether a snapshot holds all files of a database, as they were at one moment."""
    return not any(map(snapshot.omits, list_database_files(database)))


def checkpoint_database(
    store: SnapshotStore, spool: IO[bytes], snapshot: Snapshot, database: str
) -> FileVersion | None:
    """Spool a database with its log applied, and return that version, or None if it is absent.

    Raises:
        InconsistentError: It was in the middle of a write, or is damaged.
    """
    version, log, journal = get_state(snapshot, database)
    if not is_complete(snapshot, database):
        raise InconsistentError
    if version is None:
        return None
    blobs = [entry.blob for entry in (version, log, journal) if entry]
    contents = dict(zip(blobs, store.read_objects(blobs), strict=True))
    if journal and contents[journal.blob][0]:  # Until its header is set, the database is intact.
        raise InconsistentError
    if not log and find_database(database, contents[version.blob]) != database:
        return version
    scratch = os.path.join(store.path, SCRATCH_FOLDER)
    os.makedirs(scratch, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=scratch) as folder:
        copy = Path(folder, "copy")
        copy.write_bytes(contents[version.blob])
        if log:
            Path(folder, "copy-wal").write_bytes(contents[log.blob])
        _checkpoint(copy)
        if os.path.getsize(copy) > MAX_FILE_BYTES:
            raise InconsistentError
        content = copy.read_bytes()
    add_blob(spool, content)
    return FileVersion(version.mode, hash_blob(content), len(content))


def _checkpoint(path: Path) -> None:
    try:
        with closing(sqlite3.connect(path, isolation_level=None)) as connection:
            connection.execute("PRAGMA trusted_schema = OFF")
            connection.execute("PRAGMA ignore_check_constraints = ON")
            connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
            if _is_damaged(connection):
                raise InconsistentError
    except sqlite3.Error as error:
        raise InconsistentError from error


def _is_damaged(connection: sqlite3.Connection) -> bool:
    try:
        return bool(connection.execute("PRAGMA quick_check(1)").fetchone()[0] != "ok")
    except sqlite3.Error as error:  # A sound one may need its program's functions or collations.
        return error.sqlite_errorcode & 0xFF in _DAMAGE_CODES
