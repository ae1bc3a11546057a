"""Store files in the home as attachments of outgoing messages.

A file is read once, in chunks. A file that changes meanwhile is rejected, because its sent content
would be undefined. Only regular files of at most `limits.blob_bytes_max` bytes are accepted.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from peer.core.caller import get_agent_name
from peer.core.local_peer import LocalPeer
from peer.core.secret_formats import KEY_PREFIX
from peer.governance.own_secrets import refuse_closed_path, refuse_own_secrets
from peer.governance.secret_screening import refuse_secrets
from peer.platform.files import O_BINARY, O_NONBLOCK
from peer.storage.mail.blobs import CHUNK_BYTES
from soma_protocol import canonical, limits
from soma_protocol.errors import HomeError, UsageError
from soma_protocol.messages import Attachment, Item
from soma_protocol.records import record

if TYPE_CHECKING:
    from soma_protocol.encryption import EncryptedAttachment

MAX_NAME_CHARS = 200
_OVERLAP_BYTES = 4_096  # A secret may span two chunks.


@record
class AttachmentSource:
    """A file to attach to a message.

    Attributes:
        name: The file name that recipients see.
        read: Returns the content in chunks, from the start on every call.
    """

    name: str
    read: Callable[[], Iterable[bytes]]


@record
class StoredAttachment:
    """An attachment whose content is stored in the home's blob store.

    Attributes:
        attachment: The public metadata for the item's header.
        enclosed: The name and key of an encrypted file, which go inside the encrypted body.
    """

    attachment: Attachment
    enclosed: EncryptedAttachment | None


def make_file_source(path: str) -> AttachmentSource:
    """Return an attachment source for a local file, without opening the file yet.

    Raises:
        HumanNeededError: The caller is an agent, and the file is in a closed part of a home.
    """
    refuse_closed_path(path)
    name = os.fsencode(os.path.basename(path)).decode("utf-8", "replace")
    safe_name = "".join("_" if ord(char) < 32 or 127 <= ord(char) < 160 else char for char in name)
    return AttachmentSource(safe_name[-MAX_NAME_CHARS:], lambda: _read_chunks(path))


def screen_agent_file(peer: LocalPeer, path: str) -> None:
    """Check a file that an agent adds to a task or a result. A user's file is not checked.

    Raises:
        HumanNeededError: The file is in a closed part of a home.
        SecretError: It contains one of this software's own secrets.
    """
    refuse_closed_path(path, peer)
    if get_agent_name(peer.caller) and os.path.isfile(path):
        for _ in screen_attachment(peer, make_file_source(path), is_public=False).read():
            pass


def screen_attachment(
    peer: LocalPeer, source: AttachmentSource, *, is_public: bool
) -> AttachmentSource:
    """Return a source that raises `SecretError` on reading a secret.

    In binary data, and unless the file `is_public`, only this software's own secrets count.
    """
    label = f"the attachment {source.name}"

    def read() -> Iterator[bytes]:
        overlap = b""
        for chunk in source.read():
            text = (overlap + chunk).decode("latin-1")
            refuse_own_secrets(peer, text, label)
            if is_public and (b"\0" not in chunk or KEY_PREFIX in text):
                refuse_secrets(peer.caller, text, label)
            overlap = chunk[-_OVERLAP_BYTES:]
            yield chunk

    return AttachmentSource(source.name, read)


def store_attachments(
    peer: LocalPeer, sources: Sequence[AttachmentSource], *, encrypted: bool
) -> list[StoredAttachment]:
    """Copy files into the home's blob store, so that they can be sent as attachments.

    Args:
        peer: The sending peer.
        sources: The files to store.
        encrypted: Whether to encrypt each file with a fresh key.

    Raises:
        UsageError: There are too many files, or one is unreadable, too large or being modified.
    """
    if len(sources) > limits.attachments_max:
        raise UsageError(
            f"too many attachments ({len(sources)}); a message can have at most "
            f"{limits.attachments_max}"
        )
    return [
        _store_encrypted(peer, source) if encrypted else _store_plain(peer, source)
        for source in sources
    ]


def register_attachments(
    peer: LocalPeer, items: Sequence[Item], *, is_outgoing: bool = True
) -> None:
    """Record the attachments of locally written items, in the transaction that stores the items.

    Args:
        peer: The author.
        items: The items.
        is_outgoing: False if the items stay in this home, which keeps their files like received
            ones.

    Raises:
        HomeError: An attachment is no longer in the blob store.
    """
    peer.home.attachments.add(items, is_local=is_outgoing)
    for item in items:
        for file in item.head.attachments:
            # A concurrent tick may have deleted the blob as an orphan.
            if peer.blobs.get_size(file.sha256) is None:
                raise HomeError(
                    "an attachment was deleted from the home during sending; send the message again"
                )


def _store_plain(peer: LocalPeer, source: AttachmentSource) -> StoredAttachment:
    sha256, size = peer.blobs.put(_enforce_size_limit(source.read(), source.name))
    return StoredAttachment(Attachment(sha256=sha256, size=size, name=source.name), None)


def _store_encrypted(peer: LocalPeer, source: AttachmentSource) -> StoredAttachment:
    from soma_protocol.encryption import EncryptedAttachment, encrypt_parts

    key = peer.entropy.random_bytes(32)
    plaintext_bytes = 0

    def read_and_count() -> Iterator[bytes]:
        nonlocal plaintext_bytes
        for chunk in source.read():
            plaintext_bytes += len(chunk)
            yield chunk

    sha256, size = peer.blobs.put(
        _enforce_size_limit(encrypt_parts(key, read_and_count()), source.name)
    )
    enclosed = EncryptedAttachment(
        sha256=sha256, size=plaintext_bytes, name=source.name, key=canonical.encode_base64(key)
    )
    return StoredAttachment(Attachment(sha256=sha256, size=size), enclosed)


def _enforce_size_limit(chunks: Iterable[bytes], name: str) -> Iterator[bytes]:
    size = 0
    for chunk in chunks:
        size += len(chunk)
        if size > limits.blob_bytes_max:
            raise UsageError(
                f"attachment {name} is larger than {limits.blob_bytes_max >> 20} MiB; send it in "
                "parts"
            )
        yield chunk


def _read_chunks(path: str) -> Iterator[bytes]:
    try:
        # Without O_NONBLOCK, opening a FIFO would block until it has a writer.
        flags = os.O_RDONLY | O_NONBLOCK | O_BINARY
        with open(os.open(path, flags), "rb", buffering=0) as file:
            before = os.fstat(file.fileno())
            if not stat.S_ISREG(before.st_mode):
                raise UsageError(f"cannot attach {path}: it is not a regular file")
            bytes_read = 0
            while chunk := file.read(CHUNK_BYTES):
                bytes_read += len(chunk)
                yield chunk
            after = os.fstat(file.fileno())
    except OSError as error:
        raise UsageError(
            f"cannot read {path} ({error.strerror}); check the path given to --attach"
        ) from error
    is_unchanged = (before.st_size, before.st_mtime_ns) == (after.st_size, after.st_mtime_ns)
    if not is_unchanged or bytes_read != before.st_size:
        raise UsageError(
            f"{path} changed while it was being read; send it again when it is complete"
        )
