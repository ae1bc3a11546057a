"""Encrypt the attachments of task messages for their recipient.

An attachment can be decrypted only under its author's address and its own name. Encrypting it again
for the same recipient gives the same bytes, so the shared folder stores it once.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from peer.core.decryption import load_decryption_keys
from peer.core.local_peer import LocalPeer
from peer.mail.attachments import AttachmentSource, store_attachments
from peer.mail.encryption import find_encryption_key
from soma_protocol import canonical, limits
from soma_protocol.encryption import decrypt_file, encrypt_file
from soma_protocol.errors import UsageError
from soma_protocol.messages import Attachment

MAX_PLAINTEXT_BYTES = limits.blob_bytes_max - (1 << 20)  # Encryption makes a file larger.


def encrypt_attachments(
    peer: LocalPeer, recipient: str, sources: Sequence[AttachmentSource]
) -> tuple[Attachment, ...]:
    """Store files in the home as attachments that only one peer can read.

    Args:
        peer: The local peer.
        recipient: The recipient's full address.
        sources: The files. One at a time is held in memory.

    Raises:
        UsageError: The files do not fit into a message, or the recipient's key is unknown.
    """
    encrypted = [
        AttachmentSource(source.name, partial(_encrypt_source, peer, recipient, source))
        for source in sources
    ]
    return tuple(entry.attachment for entry in store_attachments(peer, encrypted, encrypted=False))


def _encrypt_source(peer: LocalPeer, recipient: str, source: AttachmentSource) -> Iterator[bytes]:
    key = find_encryption_key(peer, recipient)
    if key is None:
        name = peer.short_name(recipient)
        raise UsageError(
            f"no encryption key of {name} is known, so the task's files and commits cannot be sent",
            f"send {name} a message first; its receipt includes the key"
            if "@" in name
            else f"ask a steward to run `peer member admit {name}`",
        )
    plaintext = bytearray()
    for chunk in source.read():
        plaintext += chunk
        if len(plaintext) > MAX_PLAINTEXT_BYTES:
            raise UsageError(
                f"{source.name.rpartition('/')[2]} is larger than {MAX_PLAINTEXT_BYTES >> 20} MiB",
                "split it, or run the task on this machine",
            )
    context = _build_context(peer.address, recipient, source.name)
    yield encrypt_file(bytes(plaintext), context, key, peer.signer)


def decrypt_attachments(peer: LocalPeer, author: str, attachments: Sequence[Attachment]) -> bytes:
    """Return the joined contents of attachments that another peer has sent to the local peer.

    Raises:
        RuleError: An attachment is damaged, is not encrypted, or is meant for another key.
    """
    return b"".join(
        decrypt_file(
            b"".join(peer.blobs.read_chunks(attachment.sha256)),
            _build_context(author, peer.address, attachment.name),
            load_decryption_keys(peer),
        )
        for attachment in attachments
    )


def _build_context(author: str, recipient: str, name: str) -> bytes:
    return canonical.encode({"audience": recipient, "author": author, "name": name})
