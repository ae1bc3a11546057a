"""Move a peer to another machine by exporting it to a file and importing it there.

The old home is marked as moved before it is copied, and every transaction that allocates a sequence
number checks that mark. So no number is used on both machines, and none is missing from the copy.
The file contains the private key: anyone who has it can act as the peer.
"""

from __future__ import annotations

import os
import re
import sqlite3
import zipfile
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from typing import IO

from peer.core import keys, lock
from peer.core.clock import Clock
from peer.storage import open_home, open_home_in, state_keys
from peer.storage.location import require_outside_share
from peer.storage.mail.blobs import BLOB_FOLDER, CHUNK_BYTES, FolderBlobStore
from peer.storage.paths import (
    DATABASE_FILE,
    Identity,
    archive_database,
    decode_identity,
    encode_identity,
    get_identity_dir,
    make_private_folder,
    make_write_error,
    normalize_share_path,
    open_atomic_private,
    save_identity,
    write_private,
)
from soma_protocol.errors import HomeError, RuleError, UsageError

REQUIRED_ENTRIES = ("identity.json", "key", DATABASE_FILE)
# The pending key and former keys.
_match_extra_key = re.compile(r"key\.(next|[1-9][0-9]{0,3})\Z").match
_match_blob = re.compile(rf"{BLOB_FOLDER}/([0-9a-f]{{64}})\Z").match  # Attachments.
_MOVED_SUFFIX = "moved"
MAX_ENTRY_BYTES = 8 * 1024**3


def export_peer(folder: str, identity: Identity, path: str, clock: Clock) -> None:
    """Write a peer's keys, database and attachments to a file, and deactivate the peer here.

    The export can be repeated if the file is lost, because a moved home no longer changes.

    Args:
        folder: The peer's directory.
        identity: The peer to export.
        path: The file to create, readable only by its owner.
        clock: The source of the time of the move.

    Raises:
        UsageError: The file already exists, or is in the shared folder.
        HomeError: A tick is running, or the file cannot be written. In the latter case the peer is
            still marked as moved.
    """
    require_outside_share(path, identity)
    if os.path.exists(path):
        raise UsageError(f"{path} already exists; choose another file name or remove it")
    with lock.try_acquire(folder) as acquired:
        if not acquired:
            raise HomeError("a tick of this peer is running; try again when it has finished")
        with closing(open_home_in(folder)) as home, home.transaction():
            if not home.state.has(state_keys.EXPORTED_AT):
                home.state.put(state_keys.EXPORTED_AT, clock.wall_ms())
        try:
            entries = _collect_entries(folder, identity)
        except OSError as error:
            raise make_write_error(folder, error) from error
        with open_atomic_private(path) as file:
            _write_archive(file, entries, FolderBlobStore(os.path.join(folder, BLOB_FOLDER)))


def import_peer(home: str, path: str, share: str | None) -> tuple[str, Identity]:
    """Install a peer from a file written by `export_peer`.

    Args:
        home: The `PEER_HOME` directory to import into.
        path: The exported file.
        share: The shared folder's location on this machine, or None if it is unchanged.

    Returns:
        The peer's new directory and its identity.

    Raises:
        UsageError: The file is not a valid export, or the peer is already active in this home.
    """
    entries = _read_archive(path)
    try:
        identity = decode_identity(entries["identity.json"], path)
        bytes.fromhex(identity.network)  # It becomes part of a directory name.
    except (RuleError, ValueError, TypeError) as error:
        raise _make_invalid_export_error(path, f"invalid identity.json: {error}") from error
    folder = get_identity_dir(home, "peers", identity.address, identity.network)
    if share is not None:
        identity = replace(identity, share=normalize_share_path(share))
    make_private_folder(folder)
    with lock.try_acquire(folder) as acquired:
        if not acquired or not _can_import_into(folder):
            raise UsageError(
                f"{identity.name} already exists in {home}; import it into another home with "
                "`--home DIR`, or export it from here first"
            )
        archive_database(os.path.join(folder, DATABASE_FILE), _MOVED_SUFFIX)
        for name in [*filter(_match_extra_key, os.listdir(folder))]:
            # These keys date from before the peer moved away.
            os.unlink(os.path.join(folder, name))
        for name in entries.keys() - {"identity.json"}:
            write_private(os.path.join(folder, name), entries[name])
        _unpack_blobs(path, FolderBlobStore(os.path.join(folder, BLOB_FOLDER)))
        # Written last, so that a partial import is not a usable peer.
        save_identity(home, "peers", identity)
    return folder, identity


def _collect_entries(folder: str, identity: Identity) -> dict[str, bytes]:
    """Return the identity, the database and all keys, including former ones, by file name."""
    entries = {
        "identity.json": encode_identity(identity),
        DATABASE_FILE: _snapshot_database(folder),
    }
    for name in keys.list_key_files(folder):
        with open(os.path.join(folder, name), "rb") as file:
            entries[name] = file.read()
    return entries


def _write_archive(file: IO[bytes], entries: dict[str, bytes], blobs: FolderBlobStore) -> None:
    """Write the entries and all complete attachments to a ZIP file."""
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, data in entries.items():
            # The secret check finds a key's prefix only if it is not compressed.
            is_key = name.startswith(keys.KEY_FILE)
            archive.writestr(name, data, zipfile.ZIP_STORED if is_key else None)
        for name in sorted(blobs.list_sizes()):
            # Partial downloads are skipped and start again.
            if _match_blob(f"{BLOB_FOLDER}/{name}"):
                with archive.open(f"{BLOB_FOLDER}/{name}", "w") as entry:
                    entry.writelines(blobs.read_chunks(name))


def _unpack_blobs(path: str, blobs: FolderBlobStore) -> None:
    """Copy the attachments from an exported file into a blob store."""
    with zipfile.ZipFile(path) as archive:
        for name in filter(_match_blob, archive.namelist()):
            # The store names a blob by its hash, so the name in the archive is not trusted.
            blobs.put(_iter_chunks(archive, name))


def _iter_chunks(archive: zipfile.ZipFile, name: str) -> Iterator[bytes]:
    """Yield the content of an archive entry in chunks."""
    with archive.open(name) as file:
        while chunk := file.read(CHUNK_BYTES):
            yield chunk


def _snapshot_database(folder: str) -> bytes:
    """Return a copy of the database without the mark that says the peer has moved."""
    temporary = os.path.join(folder, f"{DATABASE_FILE}.{os.getpid()}.export")
    try:
        with closing(open_home_in(folder)) as home:
            home.db.copy_to(temporary)
        with closing(open_home(temporary)) as copy, copy.transaction():
            copy.state.delete(state_keys.EXPORTED_AT)
        with closing(sqlite3.connect(temporary)) as database:
            # This merges the write-ahead log into the main file.
            database.execute("PRAGMA journal_mode = DELETE")
        with open(temporary, "rb") as file:
            return file.read()
    finally:
        for suffix in ("", "-wal", "-shm"):
            if os.path.exists(temporary + suffix):
                os.unlink(temporary + suffix)


def _read_archive(path: str) -> dict[str, bytes]:
    """Validate an exported file and return all entries except attachments."""
    try:
        with zipfile.ZipFile(path) as archive:
            sizes = {
                info.filename: info.file_size
                for info in archive.infolist()
                if not _match_blob(info.filename)
            }
            if sorted(name for name in sizes if not _match_extra_key(name)) != sorted(
                REQUIRED_ENTRIES
            ):
                raise _make_invalid_export_error(
                    path, f"the archive contains {', '.join(sorted(sizes))[:200] or 'nothing'}"
                )
            if max(sizes.values()) > MAX_ENTRY_BYTES:
                raise _make_invalid_export_error(path, "a file in the archive is too large")
            return {name: archive.read(name) for name in sizes}
    except (zipfile.BadZipFile, EOFError, NotImplementedError, RuntimeError) as error:
        raise _make_invalid_export_error(path, str(error)) from error
    except OSError as error:
        raise UsageError(f"cannot read {path} ({error.strerror}); check the path") from error


def _make_invalid_export_error(path: str, reason: str) -> UsageError:
    """Build the error for a file that is not a valid export."""
    return UsageError(
        f"{path} is not an exported peer ({reason}); create one with `peer member export FILE`"
    )


def _can_import_into(folder: str) -> bool:
    """Return whether a directory holds no peer, or only one that has moved away."""
    path = os.path.join(folder, DATABASE_FILE)
    if not os.path.exists(os.path.join(folder, "identity.json")):
        return True
    if not os.path.exists(path) and os.path.exists(f"{path}.{_MOVED_SUFFIX}-1"):
        return True  # An earlier import crashed after archiving the old database.
    with closing(open_home(path)) as home:
        return home.state.has(state_keys.EXPORTED_AT)
