"""The format of encrypted files and fields, and the keys that they use.

    file      magic ‖ length of the key id (1 byte) ‖ key id ‖ salt (32 bytes) ‖ chunks
    salt      HMAC-SHA256(HKDF(secret, "", salt label), SHA-256(context) ‖ plaintext)
    file key  HKDF(secret, salt, file label ‖ context)
    chunks    ChaCha20-Poly1305 over 64 KiB each, with nonces as in STREAM (Hoang et al. 2015)

The secret is a *cluster key*, or the *pairwise key* of two members. The context names the network,
the cluster and the path, so a file cannot be moved. The salt is synthetic, as in SIV (RFC 5297):
rewriting a file gives the same bytes, and no file key encrypts two plaintexts, even on a cloned
machine. Decryption proves nothing about the author; the plaintext carries its own signature.

This module does not import pydantic, because `peer send` uses it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import field

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.hmac import HMAC

from soma_protocol import canonical
from soma_protocol.errors import RuleError
from soma_protocol.primitives import (
    ChaCha20Poly1305,
    load_x25519_private_key,
    load_x25519_public_key,
)
from soma_protocol.records import record
from soma_protocol.signing import Signer, hkdf_sha256

MAGIC = b"SOMA\x00\x01"  # The last byte is the version. The zero marks the file as binary for git.
CLUSTER_ID_BYTES = 32
PAIRWISE_ID_BYTES = 64
chunk_bytes = 64 * 1024
tag_bytes = 16
_SALT_BYTES = 32
_ID_OFFSET = len(MAGIC) + 1
_KEY_DERIVATION_INFO = b"soma/encryption-key/1"
_CLUSTER_ID_LABEL = b"soma/cluster-key-id/1"
_PAIRWISE_KEY_INFO = b"soma/pairwise-key/1"
_SALT_KEY_INFO = b"soma/file-salt/1"
_FILE_KEY_INFO = b"soma/file-key/1"


class DecryptionKey:
    """An X25519 private key. `public` is the raw public key and `key` its base64url form."""

    __slots__ = ("_private", "key", "public")

    def __init__(self, seed: bytes) -> None:
        """Create the key from a 32-byte RFC 7748 private key."""
        self._private = load_x25519_private_key(seed)
        self.public = self._private.public_key().public_bytes_raw()
        self.key = canonical.encode_base64(self.public)

    def exchange(self, public_key: bytes) -> bytes:
        """Return the 32-byte X25519 shared secret; raise ValueError for a small-order key."""
        return self._private.exchange(load_x25519_public_key(public_key))


def can_encrypt(key: str) -> bool:
    """Return whether a base64url X25519 public key is well formed and not of small order."""
    try:
        DecryptionKey(bytes(32)).exchange(canonical.decode_base64(key, 32))
    except ValueError, RuleError:
        return False
    return True


def derive_decryption_key(signer: Signer) -> DecryptionKey:
    """Derive a peer's X25519 decryption key from its signing key (SEAL-1)."""
    return DecryptionKey(signer.derive_secret(_KEY_DERIVATION_INFO))


@record
class FileKey:
    """A cluster key or a pairwise key.

    Attributes:
        id: The public bytes that name the key in a file's header.
        secret: The 32 bytes from which each file's own key is derived.
    """

    id: bytes
    secret: bytes = field(repr=False)


def make_cluster_key(secret: bytes) -> FileKey:
    """Return the cluster key for 32 random bytes. Its id is a labelled hash of them."""
    return FileKey(_hash(_CLUSTER_ID_LABEL + secret), secret)


def derive_pairwise_key(own: DecryptionKey, other_public: str) -> FileKey:
    """Derive the key that two members share. Its id is both public keys, in ascending order.

    Args:
        own: One member's private key.
        other_public: The other member's X25519 public key in base64url.

    Raises:
        RuleError: The public key is malformed or of small order.
    """
    other = canonical.decode_base64(other_public, 32)
    key_id = b"".join(sorted((own.public, other)))
    try:
        return FileKey(key_id, hkdf_sha256(own.exchange(other), key_id, _PAIRWISE_KEY_INFO))
    except ValueError as error:
        raise RuleError("CRYPT-3", "the encryption key is of small order") from error


def find_pairwise_key(key_id: bytes, own_keys: Iterable[DecryptionKey]) -> FileKey | None:
    """Derive the pairwise key with an id, or return None if it involves none of `own_keys`.

    Raises:
        RuleError: The other public key is of small order.
    """
    if len(key_id) != PAIRWISE_ID_BYTES:
        return None
    partners = {key_id[:32]: key_id[32:], key_id[32:]: key_id[:32]}
    for own in own_keys:
        if own.public in partners:
            return derive_pairwise_key(own, canonical.encode_base64(partners[own.public]))
    return None


def build_context(network: str, cluster: str, path: str) -> bytes:
    """Return the bytes that bind a ciphertext to its place.

    Args:
        network: The network id.
        cluster: The cluster whose shared folder holds the file.
        path: The file's path in that folder, or the label of an encrypted field.
    """
    return canonical.encode({"cluster": cluster, "network": network, "path": path})


def encrypt_file(key: FileKey, context: bytes, plaintext: bytes) -> bytes:
    """Encrypt a file. Equal arguments give equal bytes (CRYPT-2).

    Args:
        key: The cluster key or pairwise key.
        context: The result of `build_context`.
        plaintext: The content.
    """
    mac = HMAC(hkdf_sha256(key.secret, b"", _SALT_KEY_INFO), SHA256())
    mac.update(_hash(context))
    mac.update(plaintext)
    salt = mac.finalize()
    chunks = encrypt_parts(hkdf_sha256(key.secret, salt, _FILE_KEY_INFO + context), [plaintext])
    return b"".join((MAGIC, bytes((len(key.id),)), key.id, salt, *chunks))


def read_key_id(data: bytes) -> bytes:
    """Return the key id from the start of an encrypted file.

    Raises:
        RuleError: The data does not start with a complete header.
    """
    id_bytes = int.from_bytes(data[len(MAGIC) : _ID_OFFSET], "big")
    if (
        not data.startswith(MAGIC)
        or id_bytes not in (CLUSTER_ID_BYTES, PAIRWISE_ID_BYTES)
        or len(data) < _ID_OFFSET + id_bytes + _SALT_BYTES
    ):
        raise RuleError("CRYPT-2", "the file is not encrypted, or its header is damaged")
    return data[_ID_OFFSET : _ID_OFFSET + id_bytes]


def decrypt_file(key: FileKey, context: bytes, data: bytes) -> bytes:
    """Decrypt the output of `encrypt_file`.

    Args:
        key: The key that `read_key_id` names.
        context: The result of `build_context`.
        data: The encrypted file.

    Raises:
        RuleError: The file is damaged, or was encrypted for another key or context.
    """
    if read_key_id(data) != key.id:
        raise RuleError("CRYPT-2", "the file was encrypted with another key")
    chunks_offset = _ID_OFFSET + len(key.id) + _SALT_BYTES
    salt = data[chunks_offset - _SALT_BYTES : chunks_offset]
    file_key = hkdf_sha256(key.secret, salt, _FILE_KEY_INFO + context)
    return b"".join(decrypt_parts(file_key, [data[chunks_offset:]]))


def encrypted_size(plaintext_bytes: int, id_bytes: int = CLUSTER_ID_BYTES) -> int:
    """Return the size in bytes of an encrypted file whose key id has `id_bytes` bytes."""
    chunks = max(-(-plaintext_bytes // chunk_bytes), 1)
    return _ID_OFFSET + id_bytes + _SALT_BYTES + plaintext_bytes + chunks * tag_bytes


def plaintext_size(file_bytes: int, id_bytes: int = CLUSTER_ID_BYTES) -> int:
    """Invert `encrypted_size`. The result is 0 for a file that is too short to be valid."""
    return decrypted_parts_size(file_bytes - _ID_OFFSET - id_bytes - _SALT_BYTES)


def decrypted_parts_size(body_bytes: int) -> int:
    """Return the size in bytes of the plaintext behind `body_bytes` from `encrypt_parts`."""
    chunks = -(-body_bytes // (chunk_bytes + tag_bytes))
    return max(body_bytes - chunks * tag_bytes, 0)


def _hash(data: bytes) -> bytes:
    return bytes.fromhex(canonical.sha256_hex(data))


def encrypt_parts(key: bytes, parts: Iterable[bytes]) -> Iterator[bytes]:
    """Encrypt a file given as parts of any size. The key must be used for this file only."""
    cipher = ChaCha20Poly1305(key)
    for index, chunk, is_last in _iter_chunks(parts, chunk_bytes):
        yield cipher.encrypt(_chunk_nonce(index, is_last), chunk, None)


def decrypt_parts(key: bytes, parts: Iterable[bytes]) -> Iterator[bytes]:
    """Decrypt a file given as parts of any size, yielding the plaintext chunk by chunk.

    Raises:
        RuleError: The file was modified or truncated (SEAL-7). The caller must discard the chunks
            that were already yielded.
    """
    cipher = ChaCha20Poly1305(key)
    for index, chunk, is_last in _iter_chunks(parts, chunk_bytes + tag_bytes):
        try:
            yield cipher.decrypt(_chunk_nonce(index, is_last), chunk, None)
        except (InvalidTag, ValueError) as error:
            raise RuleError("SEAL-7", "the encrypted file was modified or truncated") from error


def _iter_chunks(parts: Iterable[bytes], size: int) -> Iterator[tuple[int, bytes, bool]]:
    """Yield (index, chunk, is_last). The last chunk may be short, or empty for an empty file."""
    buffer = b""
    index = 0
    for part in parts:
        if part and len(buffer) == size:  # This avoids copying a part that starts a chunk.
            yield index, buffer, False
            buffer = b""
            index += 1
        buffer = buffer + part if buffer else part
        offset = 0
        while len(buffer) - offset > size:
            yield index, buffer[offset : offset + size], False
            offset += size
            index += 1
        buffer = buffer[offset:]
    yield index, buffer, True


def _chunk_nonce(index: int, is_last: bool) -> bytes:
    return index.to_bytes(11, "big") + bytes((is_last,))
