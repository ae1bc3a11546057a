"""Enclosing: a file that somebody names becomes an attachment, durable in the home.

Rules: a file is read once, a part at a time; one that changes meanwhile is refused, because nobody
could say what was sent. Only regular files of at most `blob_bytes_max` bytes are taken.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from peer.core.context import Context
from peer.storage.blobs import CHUNK_BYTES
from soma_protocol import canonical, limits
from soma_protocol.errors import HomeError, UsageError
from soma_protocol.messages import Attachment, Item
from soma_protocol.records import record

if TYPE_CHECKING:
    from soma_protocol.encryption import EncryptedAttachment

MAX_NAME_CHARS = 200


@record
class AttachmentSource:
    """Something to attach: what to call it, and its content, from the beginning at each call."""

    name: str
    read: Callable[[], Iterable[bytes]]


@record
class StoredAttachment:
    """An attachment whose bytes are in the home; `key` is there where they are encrypted."""

    attachment: Attachment
    enclosed: EncryptedAttachment | None


def make_file_source(path: str) -> AttachmentSource:
    """A file of this machine; it is looked at when it is read."""
    name = os.fsencode(os.path.basename(path)).decode("utf-8", "replace")
    shown = "".join("_" if ord(c) < 32 or 127 <= ord(c) < 160 else c for c in name)
    return AttachmentSource(shown[-MAX_NAME_CHARS:], lambda: _read_chunks(path))


def store_attachments(
    peer: Context, sources: Sequence[AttachmentSource], *, encrypted: bool
) -> list[StoredAttachment]:
    """Put every content into the home; UsageError where one cannot be attached."""
    if len(sources) > limits.attachments_max:
        raise UsageError(
            f"{len(sources)} files; at most {limits.attachments_max} go with a message"
        )
    return [
        _store_encrypted(peer, one) if encrypted else _store_plain(peer, one) for one in sources
    ]


def register_attachments(peer: Context, items: Sequence[Item]) -> None:
    """These items of mine have attachments; inside the transaction that keeps the items."""
    peer.home.attachments.add(items, is_local=True)
    for item in items:
        for file in item.head.attachments:
            if peer.blobs.get_size(file.sha256) is None:  # taken for a remnant by a tick just now
                raise HomeError("an attachment vanished from the home; send it again")


def _store_plain(peer: Context, source: AttachmentSource) -> StoredAttachment:
    sha256, size = peer.blobs.put(_enforce_size_limit(source.read(), source.name))
    return StoredAttachment(Attachment(sha256=sha256, size=size, name=source.name), None)


def _store_encrypted(peer: Context, source: AttachmentSource) -> StoredAttachment:
    from soma_protocol.encryption import EncryptedAttachment, encrypt_parts

    key = peer.entropy.random_bytes(32)
    plain = 0

    def counted() -> Iterator[bytes]:
        nonlocal plain
        for part in source.read():
            plain += len(part)
            yield part

    sha256, size = peer.blobs.put(_enforce_size_limit(encrypt_parts(key, counted()), source.name))
    enclosed = EncryptedAttachment(
        sha256=sha256, size=plain, name=source.name, key=canonical.encode_base64(key)
    )
    return StoredAttachment(Attachment(sha256=sha256, size=size), enclosed)


def _enforce_size_limit(parts: Iterable[bytes], name: str) -> Iterator[bytes]:
    size = 0
    for part in parts:
        size += len(part)
        if size > limits.blob_bytes_max:
            raise UsageError(
                f"{name} is larger than {limits.blob_bytes_max >> 20} MiB; send it in parts"
            )
        yield part


def _read_chunks(path: str) -> Iterator[bytes]:
    try:
        # Whoever names a FIFO must not wait for its writer.
        flags = os.O_RDONLY | getattr(os, "O_NONBLOCK", 0) | getattr(os, "O_BINARY", 0)
        with open(os.open(path, flags), "rb", buffering=0) as file:
            before = os.fstat(file.fileno())
            if not stat.S_ISREG(before.st_mode):
                raise UsageError(f"{path} is no file that can be attached")
            read = 0
            while part := file.read(CHUNK_BYTES):
                read += len(part)
                yield part
            after = os.fstat(file.fileno())
    except OSError as error:
        raise UsageError(f"{path} cannot be read ({error.strerror}); check --attach") from error
    same = (before.st_size, before.st_mtime_ns) == (after.st_size, after.st_mtime_ns)
    if not same or read != before.st_size:
        raise UsageError(f"{path} changed while it was read; send it again when it is finished")
