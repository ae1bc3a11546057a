"""Decrypt the fields that are encrypted for a peer. Its earlier keys remain usable."""

from __future__ import annotations

from peer.home.encryption.key_holder import KeyHolder
from peer.home.encryption.keyring import list_own_keys
from soma_protocol import canonical
from soma_protocol.file_encryption import (
    decrypt_file,
    find_pairwise_key,
    read_key_id,
)


def decrypt_pairwise_field(peer: KeyHolder, context: bytes, ciphertext: str) -> bytes | None:
    """Decrypt a field that is encrypted with a pairwise key.

    Args:
        peer: The local peer.
        context: The context under which it was encrypted.
        ciphertext: The field in base64url.

    Returns:
        The plaintext, or None if the field is meant for none of the peer's keys.

    Raises:
        RuleError: The field is damaged or has another context.
    """
    data = canonical.decode_base64(ciphertext)
    key = find_pairwise_key(read_key_id(data), list_own_keys(peer))
    return None if key is None else decrypt_file(key, context, data)
