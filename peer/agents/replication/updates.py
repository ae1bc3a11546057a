"""Encode the changes between two versions of an agent, and apply them to a copy.

An update is a sequence of frames, each a 4-byte big-endian length and that many bytes:

    the `AgentCopy` as JSON; a thin git pack, or nothing; each new attachment; an empty frame;
    batches of rows as zlib-compressed JSON, of which the last holds the state keys.

The sender is authenticated, but its machine may be compromised, so nothing in it is trusted.
"""

from __future__ import annotations

import os
import sqlite3
import zlib
from collections.abc import Iterator, Sequence
from contextlib import closing
from itertools import islice, takewhile

import orjson

from peer.agents.definition.config import load_agent_config
from peer.agents.replication.copies import AgentCopy, load_description
from peer.agents.replication.rows import TABLES, RowStore
from peer.agents.snapshots import transfer
from peer.home.storage import Home, state_keys
from peer.home.storage.database import Database, Row
from peer.home.storage.mail.blobs import BLOB_FOLDER, FolderBlobStore
from peer.home.storage.paths import DATABASE_FILE, delete_database, make_private_folder
from soma_protocol import wire
from soma_protocol.errors import DamagedHomeError, RuleError, SomaError
from soma_protocol.records import record

_RULE = "COPY-5"
_STATE_TABLE = "key_value"
_LENGTH_BYTES = 4
_MAX_BATCH_BYTES = 512 << 20  # After decompression.
_MAX_ROW_BYTES = 4 << 30  # Likewise, for all batches.
_Value = int | str | tuple[str] | None  # A tuple holds a BLOB, with one code point for each byte.


@record
class Checkpoint:
    """The fields of an `AgentCopy` on which a later update builds. The default is no copy."""

    version: int = 0
    commit: str = ""
    attachments: tuple[str, ...] = ()


@record
class _Batch:
    table: str
    columns: tuple[str, ...]
    keys: tuple[int | str, ...]
    rows: tuple[tuple[_Value, ...], ...]


def encode_update(home: Home, copy: AgentCopy, base: Checkpoint) -> bytes:
    """Return the update from an earlier version to that of `copy`, whose database is `home`.

    The rows are read at one moment. They may be newer than the version, and are then sent again.

    Raises:
        SomaError: The database, an attachment or the snapshot store cannot be read.
    """
    is_changed = copy.commit not in ("", base.commit)
    frames = [
        copy.encode(),
        transfer.pack_files(copy.folder, copy.commit, base.commit) if is_changed else b"",
    ]
    blobs = _open_blobs(copy.folder)
    new_names = sorted({*copy.attachments} - {*base.attachments})
    frames += [*(b"".join(blobs.read_chunks(name)) for name in new_names), b""]
    store = home[RowStore]
    with home.transaction(durable=False):
        for name in TABLES:
            for keys, rows in store.iter_changes(name, base.version):
                frames.append(_encode_batch(name, store.list_columns(name), keys, rows))
        frames.append(_encode_batch(_STATE_TABLE, (), (), store.list_state()))
    return b"".join(
        piece for frame in frames for piece in (len(frame).to_bytes(_LENGTH_BYTES), frame)
    )


def _encode_batch(
    table: str, columns: Sequence[str], keys: Sequence[object], rows: Sequence[Row]
) -> bytes:
    batch = {"table": table, "columns": columns, "keys": keys, "rows": rows}
    return zlib.compress(orjson.dumps(batch, default=lambda blob: [blob.decode("latin-1")]), 3)


def read_description(payload: bytes) -> AgentCopy:
    """Return the version to which an update leads, or raise `RuleError`."""
    return wire.validate(AgentCopy, next(_iter_frames(payload), b""), _RULE)


def apply_update(folder: str, payload: bytes, *, is_complete: bool) -> None:
    """Apply an update to the copy in a directory. After any failure the copy is as it was.

    Args:
        folder: The directory, which is created if necessary.
        payload: The result of `encode_update`.
        is_complete: Whether it has no base, and so replaces the copy.

    Raises:
        RuleError: The update is invalid, or does not fit the copy.
        SomaError: The disk or git has failed, or the sender runs another version.
    """
    copy = read_description(payload)
    frames = islice(_iter_frames(payload), 1, None)
    make_private_folder(folder)
    blobs = _open_blobs(folder)
    with closing(_open_database(folder, is_complete=is_complete)) as home:
        previous = load_description(home)
        kept_commits = {"", previous.commit if previous else ""}
        if (pack := next(frames, b"")) or copy.commit not in kept_commits:
            transfer.unpack_files(folder, pack, copy.commit)
        for data in takewhile(bool, frames):
            blobs.put([data])
        if None in map(blobs.get_size, copy.attachments):
            raise RuleError(_RULE, "an attachment is missing")
        try:
            with home.transaction():
                if is_complete:
                    home[RowStore].clear()
                _apply_batches(home[RowStore], frames)
                load_agent_config(home)
                home.state.put(state_keys.AGENT_COPY, copy.encode())
        except (
            sqlite3.Error,
            zlib.error,
            ArithmeticError,
            LookupError,
            TypeError,
            ValueError,
        ) as error:
            raise RuleError(_RULE, "its rows are malformed") from error
    for name in blobs.list_sizes().keys() - {*copy.attachments}:
        blobs.delete(name)
    if copy.commit not in kept_commits:
        transfer.retain_exports(folder, [copy.commit])


def _open_database(folder: str, *, is_complete: bool) -> Home:
    path = os.path.join(folder, DATABASE_FILE)
    if is_complete:
        try:
            with closing(Database(path)) as database:
                database.check_integrity()
        except DamagedHomeError:
            delete_database(path)
    return Home(Database(path, create=is_complete))


def _apply_batches(store: RowStore, frames: Iterator[bytes]) -> None:
    size_bytes = 0
    for frame in frames:
        data = zlib.decompressobj().decompress(frame, _MAX_BATCH_BYTES)
        size_bytes += len(data)
        if size_bytes > _MAX_ROW_BYTES:
            raise RuleError(_RULE, f"its rows exceed {_MAX_ROW_BYTES >> 30} GiB")
        batch = wire.validate(_Batch, data, _RULE)
        rows = [tuple(map(_decode_value, row)) for row in batch.rows]
        if batch.table == _STATE_TABLE:
            store.replace_state(rows)
        elif batch.table in TABLES and list(batch.columns) == store.list_columns(batch.table):
            store.replace_rows(batch.table, batch.keys, rows)
        else:
            raise SomaError("its tables differ", "install the same version on both machines")


def _decode_value(value: _Value) -> object:
    return value[0].encode("latin-1") if isinstance(value, tuple) else value


def _iter_frames(payload: bytes) -> Iterator[bytes]:
    end = 0
    while end < len(payload):
        start = end + _LENGTH_BYTES
        end = start + int.from_bytes(payload[end:start])
        if end > len(payload):
            raise RuleError(_RULE, "it is cut short")
        yield payload[start:end]


def _open_blobs(folder: str) -> FolderBlobStore:
    return FolderBlobStore(os.path.join(folder, BLOB_FOLDER))
