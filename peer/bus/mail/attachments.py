"""Encrypt and decrypt the attachments of messages, publications and tasks.

A file is stored under the hash of its ciphertext, and its key travels in the item, so exactly the
item's readers can read it. The key is derived from the author's secret and the content: a file that
is sent again is stored once, and no other party can confirm a guess of the content.

A file is therefore read twice, in chunks. It is rejected if it changes meanwhile.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterable, Iterator, Sequence
from hashlib import sha256

from peer.home.caller import get_agent_name
from peer.home.local_peer import LocalPeer
from peer.home.secret_formats import KEY_PREFIX
from peer.home.secrets import SecretDetector
from peer.home.storage.mail.blobs import CHUNK_BYTES
from peer.home.validation import blame_field
from peer.platform.encoding import find_byte_order_mark
from peer.platform.files import O_BINARY, O_NONBLOCK
from peer.trust.governance.secret_screening import refuse_closed_path, refuse_secrets
from soma_protocol import canonical, limits
from soma_protocol.errors import HomeError, RuleError, UsageError
from soma_protocol.file_encryption import decrypt_parts, decrypted_parts_size, encrypt_parts
from soma_protocol.messages import Attachment, Item
from soma_protocol.records import record

MAX_NAME_CHARS = 200
MAX_FILE_BYTES = decrypted_parts_size(limits.blob_bytes_max)
_KEY_INFO = b"soma/attachment-key/1"
_OVERLAP_BYTES = 4_096  # A secret may span two chunks.


@record
class AttachmentSource:
    """A file to attach to a message.

    Attributes:
        name: The file name that recipients see.
        read: Returns the content in chunks, from the start on every call.
        directory: The directory that it comes from, whose secrets it must not contain.
    """

    name: str
    read: Callable[[], Iterable[bytes]]
    directory: str = ""


def make_file_source(path: str) -> AttachmentSource:
    """Return an attachment source for a local file, without opening the file yet.

    Raises:
        HumanNeededError: The caller is an agent, and the file is in a closed part of a home.
    """
    refuse_closed_path(path)
    directory = os.path.dirname(os.path.abspath(path))
    return AttachmentSource(format_file_name(path), lambda: _read_chunks(path), directory)


def format_file_name(path: str) -> str:
    """Return the name under which recipients see a local file."""
    name = os.fsencode(os.path.basename(path)).decode("utf-8", "replace")
    safe_name = "".join("_" if ord(char) < 32 or 127 <= ord(char) < 160 else char for char in name)
    return safe_name[-MAX_NAME_CHARS:]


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


@blame_field("attach")
def screen_attachment(
    peer: LocalPeer,
    source: AttachmentSource,
    *,
    is_public: bool,
    detector_type: type[SecretDetector] = SecretDetector,
) -> AttachmentSource:
    """Return a source that raises `SecretError` if its first reading finds a secret.

    In binary data, and unless the file `is_public`, only this software's own secrets count.
    """
    if not is_public and not get_agent_name(peer.caller):
        return source  # Neither check applies to a file that a user sends privately.
    label = f"the attachment {source.name}"
    detector = detector_type(peer, [source.directory])
    is_screened = False

    def read() -> Iterator[bytes]:
        nonlocal is_screened
        if is_screened:  # `store_attachments` verifies that its second pass reads the same bytes.
            yield from source.read()
            return
        overlap = b""
        is_marked = False
        for chunk in source.read():
            is_marked = is_marked or bool(not overlap and find_byte_order_mark(chunk))
            # Without its zero bytes, a secret in UTF-16 is found too.
            data = (overlap + chunk).replace(b"\0", b"") if is_marked else overlap + chunk
            is_text = is_marked or b"\0" not in chunk or KEY_PREFIX.encode() in data
            # Replacing invalid UTF-8 is slow, and this software's own secrets are ASCII.
            text = data.decode("utf-8" if is_text else "latin-1", errors="replace")
            refuse_secrets(peer, text, label, is_public=is_public and is_text, detector=detector)
            overlap = chunk[-_OVERLAP_BYTES:]
            yield chunk
        is_screened = True

    return AttachmentSource(source.name, read)


@blame_field("attach")
def store_attachments(
    peer: LocalPeer, sources: Sequence[AttachmentSource], scope: str = ""
) -> tuple[Attachment, ...]:
    """Encrypt files into the home's blob store, so that they can be sent as attachments.

    Args:
        peer: The sending peer.
        sources: The files to store.
        scope: Equal files share a key only within one scope. Tasks use the recipient's address,
            so that a former worker cannot tell whether the secrets that it got are still in use.

    Raises:
        UsageError: There are too many files, or one is unreadable, too large or being modified.
    """
    if len(sources) > limits.attachments_max:
        raise UsageError(
            f"too many attachments ({len(sources)}); a message can have at most "
            f"{limits.attachments_max}"
        )
    return tuple(_store_file(peer, source, scope) for source in sources)


def read_attachment(peer: LocalPeer, attachment: Attachment) -> Iterator[bytes]:
    """Yield the decrypted content of an attachment in the home, in chunks.

    Raises:
        HomeError: The file is not in the home.
        RuleError: Its key is missing or wrong. The chunks so far must be discarded.
    """
    if attachment.key is None:
        raise RuleError("SEAL-4", "the attachment has no key; ask its author to send it again")
    key = canonical.decode_base64(attachment.key, 32)
    yield from decrypt_parts(key, peer.blobs.read_chunks(attachment.sha256))


def join_attachments(peer: LocalPeer, attachments: Sequence[Attachment]) -> bytes:
    """Return the concatenated contents of attachments; see `read_attachment`."""
    return b"".join(chunk for file in attachments for chunk in read_attachment(peer, file))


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


def _store_file(peer: LocalPeer, source: AttachmentSource, scope: str) -> Attachment:
    digest = sha256()
    for chunk in _read_within_limit(source):
        digest.update(chunk)
    key = peer.signer.derive_secret(_KEY_INFO + digest.digest() + scope.encode())
    blob = peer.blobs.put(encrypt_parts(key, _read_unchanged(source, digest.digest())))
    return Attachment(
        sha256=blob.sha256, size=blob.size, name=source.name, key=canonical.encode_base64(key)
    )


def _read_unchanged(source: AttachmentSource, expected_digest: bytes) -> Iterator[bytes]:
    """Read a file again, and fail if it differs, because a key must never encrypt two contents."""
    digest = sha256()
    for chunk in _read_within_limit(source):
        digest.update(chunk)
        yield chunk
    if digest.digest() != expected_digest:
        raise UsageError(
            f"{source.name} changed while it was being read; send it again when it is complete"
        )


def _read_within_limit(source: AttachmentSource) -> Iterator[bytes]:
    size = 0
    for chunk in source.read():
        size += len(chunk)
        if size > MAX_FILE_BYTES:
            name = source.name.rpartition("/")[2]
            raise UsageError(
                f"attachment {name} is larger than {MAX_FILE_BYTES >> 20} MiB; send it in parts"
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
            f"cannot read {path} ({error.strerror}); check the path of the attachment"
        ) from error
    is_unchanged = (before.st_size, before.st_mtime_ns) == (after.st_size, after.st_mtime_ns)
    if not is_unchanged or bytes_read != before.st_size:
        raise UsageError(
            f"{path} changed while it was being read; send it again when it is complete"
        )
