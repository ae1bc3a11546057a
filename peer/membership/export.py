"""Moving: a peer goes on on another machine, with everything it knows, and this home lets it go.

Rules: first this home says that it has moved, where everybody who takes a number asks in the same
transaction; only then it is copied. So nothing is numbered in both, and nothing that was numbered
is missing from the copy. The file holds the key: whoever has it is the peer.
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
from peer.storage import open_home, open_home_in
from peer.storage.blobs import BLOB_FOLDER, CHUNK_BYTES, FolderBlobStore
from peer.storage.paths import (
    DATABASE_FILE,
    Identity,
    archive_database,
    get_identity_dir,
    make_private_folder,
    make_write_error,
    normalize_share_path,
    open_atomic_private,
    save_identity,
    write_private,
)
from soma_protocol import canonical, names, wire
from soma_protocol.errors import HomeError, RuleError, UsageError

REQUIRED_ENTRIES = ("identity.json", "key", DATABASE_FILE)
_match_extra_key = re.compile(r"key\.(next|[1-9][0-9]{0,3})\Z").match  # asked for, and former ones
_match_blob = re.compile(rf"{BLOB_FOLDER}/([0-9a-f]{{64}})\Z").match  # attachments
_MOVED_SUFFIX = "moved"
MAX_ENTRY_BYTES = 8 * 1024**3


def export_peer(folder: str, identity: Identity, path: str, clock: Clock) -> None:
    """Put the identity of `folder` into one private file; from now on it has moved.

    Again and again the same, should the file get lost: nothing happens here any more. HomeError
    where a tick is running, or where the file cannot be written (then it has moved all the same,
    and says so).
    """
    if os.path.exists(path):
        raise UsageError(f"{path} exists already; name another file, or remove it")
    with lock.try_acquire(folder) as mine:
        if not mine:
            raise HomeError("a tick of this peer is running; try again when it has ended")
        with closing(open_home_in(folder)) as home, home.transaction():
            if home.state.get_text("moved") is None:
                home.state.put("moved", clock.wall_ms())
        try:
            parts = _collect_entries(folder, identity)
        except OSError as error:
            raise make_write_error(folder, error) from error
        with open_atomic_private(path) as file:
            _write_archive(file, parts, FolderBlobStore(os.path.join(folder, BLOB_FOLDER)))


def import_peer(home: str, path: str, share: str | None) -> tuple[str, Identity]:
    """Unpack an exported peer into a home; (its directory, who it is).

    `share` is where the shared folder is on this machine, if that is another place. UsageError
    where the file is none, or the peer lives here already.
    """
    parts = _read_archive(path)
    try:
        identity = wire.trusted(Identity, canonical.decode(parts["identity.json"]))
        names.Address.parse(identity.address)  # they name a folder here
        bytes.fromhex(identity.network)
    except (RuleError, ValueError, TypeError) as error:
        raise _make_invalid_export_error(path, f"its identity.json says {error}") from error
    folder = get_identity_dir(home, "peers", identity.address, identity.network)
    if share is not None:
        identity = replace(identity, share=normalize_share_path(share))
    make_private_folder(folder)
    with lock.try_acquire(folder) as mine:
        if not mine or not _can_import_into(folder):
            raise UsageError(
                f"{identity.name} lives in {home} already; import it into another home"
                " (`--home DIR`), or export it from here first"
            )
        archive_database(os.path.join(folder, DATABASE_FILE), _MOVED_SUFFIX)
        for name in [*filter(_match_extra_key, os.listdir(folder))]:
            os.unlink(os.path.join(folder, name))  # of a life here that went on elsewhere
        for name in parts.keys() - {"identity.json"}:
            write_private(os.path.join(folder, name), parts[name])
        _unpack_blobs(path, FolderBlobStore(os.path.join(folder, BLOB_FOLDER)))
        save_identity(home, "peers", identity)  # last: what is half there is nobody
    return folder, identity


def _collect_entries(folder: str, identity: Identity) -> dict[str, bytes]:
    """All that is exported but for attachments, by name; keys also of earlier days."""
    parts = {
        "identity.json": canonical.encode(wire.dump(identity)),
        DATABASE_FILE: _snapshot_database(folder),
    }
    for name in keys.list_key_files(folder):
        with open(os.path.join(folder, name), "rb") as file:
            parts[name] = file.read()
    return parts


def _write_archive(file: IO[bytes], entries: dict[str, bytes], blobs: FolderBlobStore) -> None:
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, data in entries.items():
            archive.writestr(name, data)
        for name in sorted(blobs.list_sizes()):
            if _match_blob(f"{BLOB_FOLDER}/{name}"):  # the rest is begun, and begins again
                with archive.open(f"{BLOB_FOLDER}/{name}", "w") as out:
                    out.writelines(blobs.read_chunks(name))


def _unpack_blobs(path: str, blobs: FolderBlobStore) -> None:
    with zipfile.ZipFile(path) as archive:
        for name in filter(_match_blob, archive.namelist()):
            blobs.put(
                _iter_chunks(archive, name)
            )  # under the name of what it is, whatever it is called


def _iter_chunks(archive: zipfile.ZipFile, name: str) -> Iterator[bytes]:
    with archive.open(name) as file:
        while part := file.read(CHUNK_BYTES):
            yield part


def _snapshot_database(folder: str) -> bytes:
    """The database as it is, except that it has not moved."""
    temporary = os.path.join(folder, f"{DATABASE_FILE}.{os.getpid()}.export")
    try:
        with closing(open_home_in(folder)) as home:
            home.db.copy_to(temporary)
        with closing(open_home(temporary)) as copy, copy.transaction():
            copy.state.delete("moved")
        with closing(sqlite3.connect(temporary)) as database:
            database.execute("PRAGMA journal_mode = DELETE")  # so that one file is all of it
        with open(temporary, "rb") as file:
            return file.read()
    finally:
        for suffix in ("", "-wal", "-shm"):
            if os.path.exists(temporary + suffix):
                os.unlink(temporary + suffix)


def _read_archive(path: str) -> dict[str, bytes]:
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
                    path, f"it holds {', '.join(sorted(sizes))[:200] or 'nothing'}"
                )
            if max(sizes.values()) > MAX_ENTRY_BYTES:
                raise _make_invalid_export_error(path, "what it holds is too large")
            return {name: archive.read(name) for name in sizes}
    except (zipfile.BadZipFile, EOFError, NotImplementedError, RuntimeError) as error:
        raise _make_invalid_export_error(path, str(error)) from error
    except OSError as error:
        raise UsageError(f"{path} cannot be read ({error.strerror}); check the path") from error


def _make_invalid_export_error(path: str, reason: str) -> UsageError:
    return UsageError(f"{path} is no exported peer ({reason}); make one with `peer export FILE`")


def _can_import_into(folder: str) -> bool:
    """Whether nobody lives in a directory, or whoever did has moved."""
    path = os.path.join(folder, DATABASE_FILE)
    if not os.path.exists(os.path.join(folder, "identity.json")):
        return True
    if not os.path.exists(path) and os.path.exists(f"{path}.{_MOVED_SUFFIX}-1"):
        return True  # an import died after it had made way
    with closing(open_home(path)) as home:
        return home.state.get_text("moved") is not None
