"""Pack named files into one compressed attachment that only its recipient can read."""

from __future__ import annotations

import json
import zlib
from collections.abc import Mapping

from peer.core.context import Context
from peer.core.decryption import load_decryption_keys
from peer.mail.encryption import find_encryption_key
from soma_protocol import canonical
from soma_protocol.encryption import decrypt_file, encrypt_file
from soma_protocol.errors import SomaError

MAX_ARCHIVE_BYTES = 65 << 20  # Before compression.
_MAX_INDEX_BYTES = 1 << 20


def encrypt_archive(
    peer: Context, recipient: str, name: str, members: Mapping[str, bytes]
) -> bytes | None:
    """Return an encrypted archive, or None if no encryption key of the recipient is known.

    Args:
        peer: The local peer.
        recipient: The recipient's full address.
        name: The name of the attachment. It cannot be decrypted under another name.
        members: The contents of the files, by name.
    """
    key = find_encryption_key(peer, recipient)
    if key is None:
        return None
    index = json.dumps({member: len(content) for member, content in members.items()}).encode()
    plaintext = zlib.compress(b"".join([index, b"\n", *members.values()]))
    return encrypt_file(plaintext, _build_context(peer.address, recipient, name), key, peer.signer)


def decrypt_archive(peer: Context, author: str, name: str, data: bytes) -> dict[str, bytes]:
    """Return the files of another peer's `encrypt_archive`, by their untrusted names.

    Raises:
        SomaError: The archive is damaged or too large, or is meant for another peer.
    """
    context = _build_context(author, peer.address, name)
    compressed = decrypt_file(data, context, load_decryption_keys(peer))
    members = {}
    try:
        stream = zlib.decompressobj()
        index, _, contents = stream.decompress(compressed, MAX_ARCHIVE_BYTES).partition(b"\n")
        offset = 0
        for member, size in json.loads(index[:_MAX_INDEX_BYTES]).items():
            if size < 0:
                raise ValueError("negative size")
            members[member] = contents[offset : offset + size]
            offset += size
        if not stream.eof or offset != len(contents):
            raise ValueError("wrong size")
    except (AttributeError, RecursionError, TypeError, ValueError, zlib.error) as error:
        raise SomaError(f"an archive from {author} is damaged or too large") from error
    return members


def _build_context(author: str, recipient: str, name: str) -> bytes:
    return canonical.encode({"audience": recipient, "author": author, "name": name})
