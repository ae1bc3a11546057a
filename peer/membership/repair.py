"""Repair a home after a restored backup, a cloned peer or a lost or corrupt database.

Repair starts a new epoch, which restarts every stream under the same key. Items that no receipt
covers are queued again, recipients deduplicate them by id, and other peers resend whatever the
restored cursors lack. No steward is needed.

A corrupt database is archived, and every row that can still be read is copied to a new one.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from peer.bus.delivery.card import publish_card
from peer.bus.delivery.key_state import load_pending_key
from peer.bus.delivery.local_epochs import EpochHistory, load_epoch_history, start_new_epoch
from peer.home import keys, lock
from peer.home.clock import Clock, Entropy
from peer.home.extension_points import list_hooks
from peer.home.git_remote.mirror import open_mirror
from peer.home.git_remote.refs import restore_ref
from peer.home.local_peer import LocalPeer
from peer.home.shared_folder import open_share
from peer.home.storage import Home, create_home, open_home, state_keys
from peer.home.storage.database import Database
from peer.home.storage.hooks import StorageHooks
from peer.home.storage.paths import (
    DATABASE_FILE,
    Identity,
    archive_database,
    delete_database,
    get_home_root,
    is_git_url,
    replace_durably,
)
from peer.trust.governance.refresh import refresh_documents
from peer.trust.governance.verify_documents import verify_network_marker
from soma_protocol.errors import (
    DamagedHomeError,
    HomeError,
    MissingError,
    OversizedError,
    ShareError,
    SpecialFileError,
    UsageError,
    WrongShareError,
)
from soma_protocol.records import record
from soma_registry import layout, peer_folder, steward_documents
from soma_registry.batch import get_batching
from soma_registry.read_only import ReadOnlyShare

_RESCUED_SUFFIX = ".rescued"
# These errors may go away on a retry, so they never justify discarding data.
_TRANSIENT_ERROR_CODES = (
    sqlite3.SQLITE_BUSY,
    sqlite3.SQLITE_CANTOPEN,
    sqlite3.SQLITE_FULL,
    sqlite3.SQLITE_LOCKED,
    sqlite3.SQLITE_NOMEM,
    sqlite3.SQLITE_PERM,
    sqlite3.SQLITE_READONLY,
)


@record
class RepairResult:
    """The outcome of repairing a home.

    Attributes:
        epoch: The id of the new epoch.
        requeued: The number of unacknowledged items that were requeued.
        salvaged: The number of rows recovered, or None if the database was intact.
        archived_database: The path of the archived corrupt database, if there was one.
    """

    epoch: str
    requeued: int
    salvaged: int | None
    archived_database: str | None


def repair_home(
    folder: str,
    identity: Identity,
    clock: Clock,
    entropy: Entropy,
    prepare: Callable[[Home], None] = lambda home: None,
) -> RepairResult:
    """Repair a peer's home, rebuilding its database if that is corrupt or missing.

    The peer starts a new epoch (a new id for its database), so that its new pages are not confused
    with those that it sent before.

    Args:
        folder: The peer's directory.
        identity: The peer to repair.
        clock: The source of time.
        entropy: The source of randomness for the epoch id.
        prepare: Called with the intact or the rebuilt database, before its new epoch.

    Raises:
        HomeError: A tick is running, or the directory cannot be read or written now.
    """
    with lock.try_acquire(folder) as acquired:
        if not acquired:
            raise HomeError("a tick of this peer is running; try again when it has finished")
        try:
            return _repair_database(folder, identity, clock, entropy, prepare)
        except OSError as error:
            raise HomeError(f"cannot repair {folder} ({error.strerror}); try again") from error


def repair_remote(peer: LocalPeer) -> bool:
    """Restore the shared folder on a git remote whose ref is missing, emptied or unusable.

    The home is not changed. Other peers restore their own files at their next tick.

    Returns:
        Whether anything had to be restored.

    Raises:
        UsageError: The shared folder is not a git remote, or the repository is public.
        ShareError: The remote is unavailable or holds another network.
    """
    if not is_git_url(peer.identity.share):
        raise UsageError(f"{peer.identity.share} is not a git remote", "remove --remote")
    is_restored = restore_ref(open_mirror(peer.identity.share, peer.home_root))
    return refill_shared_folder(peer, is_restored=is_restored)


def refill_shared_folder(peer: LocalPeer, *, is_restored: bool = False) -> bool:
    """Write the marker, the folders and the steward documents that a shared folder lacks.

    Args:
        peer: The local peer.
        is_restored: Whether a git remote's ref was just restored, so that it may be overwritten.

    Returns:
        Whether a git remote had to be restored.

    Raises:
        ShareError: The shared folder is unavailable or holds another network.
    """
    with get_batching(peer.share).batch():
        _restore_marker(peer, may_replace_network=is_restored)
        steward_documents.restore_folders(peer.share, (*steward_documents.FOLDERS, layout.PEERS))
        if get_batching(peer.share).has_deferred_writes():
            peer_folder.ensure_peer_folders(peer.share, peer.name)
            publish_card(peer.identity, peer.share, peer.signer, peer.clock, load_pending_key(peer))
            is_restored = True
        refresh_documents(peer)
    return is_restored


def _restore_marker(peer: LocalPeer, *, may_replace_network: bool) -> None:
    """Rewrite a missing or invalid `NETWORK.json`; raise `WrongShareError` for another network."""
    try:
        data = peer.share.read(layout.MARKER, layout.MARKER_BYTES_MAX)
        cluster, root = verify_network_marker(data, None)
    except MissingError, OversizedError, SpecialFileError, WrongShareError:
        obstacles = [layout.MARKER]
    else:
        if (root.hash, cluster) == (peer.identity.network, peer.identity.cluster):
            return
        if not may_replace_network:
            raise WrongShareError(
                "the git remote holds another network or cluster",
                "to replace it, delete the ref on the server and repeat this command",
            )
        obstacles = [layout.MARKER, layout.PEERS, *steward_documents.FOLDERS]
    marker = peer.home.state.get(state_keys.NETWORK_MARKER)
    if marker is None:
        raise MissingError("this peer has not stored NETWORK.json", "ask another member to repair")
    peer.share.remove_many("", obstacles)
    peer.share.write(layout.MARKER, marker)


def _fetch_history(
    folder: str, identity: Identity, home: Home, clock: Clock, entropy: Entropy
) -> EpochHistory:
    """Read the peer's own files, after loading the rosters whose keys the home may lack."""
    share = open_share(identity.share, identity.name, entropy, home=get_home_root(folder))
    signer = keys.DeferredSigner(identity.key, partial(keys.load_key, folder))
    reader = LocalPeer(identity, home, ReadOnlyShare(share), signer, clock, entropy, folder)
    with get_batching(share).snapshot():
        with suppress(ShareError):
            refresh_documents(reader)
        return load_epoch_history(reader.share, identity, keys.list_public_keys(folder))


def _repair_database(
    folder: str, identity: Identity, clock: Clock, entropy: Entropy, prepare: Callable[[Home], None]
) -> RepairResult:
    """Start a new epoch in the existing database, or rebuild it if it is corrupt."""
    path = os.path.join(folder, DATABASE_FILE)
    try:
        if not os.path.exists(path) and os.path.exists(path + _RESCUED_SUFFIX):
            # An earlier repair crashed between two renames; its copy is complete.
            _swap_in_rescued(path)
        with closing(open_home(path)) as home:
            home.db.check_integrity()
            history = _fetch_history(folder, identity, home, clock, entropy)
            prepare(home)
            epoch, requeued = start_new_epoch(home, history, clock, entropy)
            return RepairResult(epoch, requeued, None, None)
    except DamagedHomeError:
        pass  # Release the exception first: Windows cannot rename a file that it keeps open.
    with closing(create_home(":memory:", bytes)) as scratch:
        history = _fetch_history(folder, identity, scratch, clock, entropy)
    return _rebuild_database(path, history, clock, entropy, prepare)


def _rebuild_database(
    path: str,
    history: EpochHistory,
    clock: Clock,
    entropy: Entropy,
    prepare: Callable[[Home], None],
) -> RepairResult:
    """Copy all readable rows to a new database, then replace the corrupt one with it.

    A crash or a full disk leaves the corrupt database in place for another attempt.
    """
    delete_database(path + _RESCUED_SUFFIX)
    salvaged = _salvage_rows(path, path + _RESCUED_SUFFIX) if os.path.exists(path) else 0
    with closing(create_home(path + _RESCUED_SUFFIX, entropy.random_bytes)) as home:
        prepare(home)
        epoch, requeued = start_new_epoch(home, history, clock, entropy)
        home.db.merge_wal()  # Closing would hide a failure to merge the write-ahead log.
    return RepairResult(epoch, requeued, salvaged, _swap_in_rescued(path))


def _swap_in_rescued(path: str) -> str | None:
    """Replace the database with the rebuilt one, and return where the old one was archived."""
    archived = archive_database(path, "damaged")
    replace_durably(path + _RESCUED_SUFFIX, path)
    return archived


def _salvage_rows(damaged: str, rescued: str) -> int:
    """Copy every readable row of a corrupt database to a new file, and return the number copied."""
    try:
        # The path is escaped because it may contain characters that are special in a URI.
        old = sqlite3.connect(f"{Path(damaged).absolute().as_uri()}?mode=ro", uri=True)
    except sqlite3.Error as error:
        raise HomeError(f"cannot read {damaged} at the moment ({error}); try again") from error
    old.text_factory = _decode_text
    with (
        closing(old),
        closing(Database(rescued, create=True)) as fresh,
        fresh.transaction(),
    ):
        tables = fresh.read(
            "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite%'"
        )
        copied = sum(_copy_table(old, fresh, table) for (table,) in tables)
        return copied - sum(hooks.delete_invalid_rows(fresh) for hooks in list_hooks(StorageHooks))


def _copy_table(old: sqlite3.Connection, fresh: Database, table: str) -> int:
    """Copy the readable rows of one table, and return the number copied."""
    copied = 0
    columns = [row[1] for row in fresh.read(f"PRAGMA table_info({table})")]
    for direction in ("ASC", "DESC"):
        # Reading from both ends recovers the rows on either side of a corrupt page.
        select = f"SELECT {', '.join(columns)} FROM {table} ORDER BY 1 {direction}"
        try:
            for row in _iter_rows(old, select):
                copied += _insert_row(fresh, table, columns, row)
        except _UnreadableError:
            continue
        break
    return copied


def _decode_text(data: bytes) -> str | None:
    """Decode a text cell, or return None if it is corrupt, so that at most its row is lost."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return None


class _UnreadableError(Exception):
    """The rest of a table in the corrupt database cannot be read."""


def _iter_rows(old: sqlite3.Connection, select: str) -> Iterator[tuple[object, ...]]:
    """Yield the rows of a query until the database turns out to be corrupt."""
    try:
        cursor = old.execute(select)
        while (row := cursor.fetchone()) is not None:
            yield row
    except sqlite3.Error as error:
        # Errors that Python detects in the data returned by SQLite have no error code.
        if (
            getattr(error, "sqlite_errorcode", sqlite3.SQLITE_CORRUPT) & 0xFF
            in _TRANSIENT_ERROR_CODES
        ):
            raise HomeError(
                f"cannot read the database at the moment ({error}); try again"
            ) from error
        raise _UnreadableError from error


def _insert_row(fresh: Database, table: str, columns: list[str], row: tuple[object, ...]) -> int:
    """Insert a recovered row, and return the number of rows written."""
    placeholders = ", ".join("?" * len(row))
    try:
        return fresh.write(
            f"INSERT OR IGNORE INTO {table} ({', '.join(columns)}) VALUES ({placeholders})", *row
        )
    except sqlite3.IntegrityError:
        return 0  # The row is useless without its lost parent row.
