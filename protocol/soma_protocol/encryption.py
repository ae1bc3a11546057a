"""End-to-end encryption of an item and its attachments for one recipient.

An encrypted item is an ordinary item of kind `encrypted`. Its body holds a ciphertext (the *box*)
for the recipient's X25519 key, made with a fresh ephemeral key. The associated data binds the box
to the network, author, audience and salt of the enclosing item, so it cannot be replayed elsewhere.

    key     HKDF-SHA256(X25519(ephemeral, recipient), salt = ephemeral key ‖ recipient key)
    box     ChaCha20-Poly1305(key, nonce 0, canonical JSON plaintext, associated data)

Attachments are encrypted in 64 KiB chunks under a key that is inside the box. Each nonce is a
counter and a last-chunk flag, as in STREAM (Hoang et al. 2015). A peer's X25519 key is derived from
its signing seed, so there is no second secret to store. Callers supply the randomness.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from hashlib import sha256
from typing import Annotated

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from soma_protocol import canonical, limits, wire
from soma_protocol.errors import RuleError
from soma_protocol.messages import (
    Attachment,
    Body,
    Encrypted,
    Item,
    ItemHead,
    build_item,
    parse_body,
)
from soma_protocol.records import record, replace
from soma_protocol.signing import Signer, hkdf_sha256
from soma_protocol.wire import (
    AtMost,
    Between,
    Count,
    Hash,
    ItemId,
    Key,
    Line,
    RepositoryName,
    SessionName,
)

chunk_bytes = 64 * 1024
tag_bytes = 16
_KEY_DERIVATION_INFO = b"soma/encryption-key/1"
_BOX_KEY_INFO = b"soma/encrypted/1"
_FILE_KEY_INFO = b"soma/encrypted-file/1"
_NONCE = bytes(12)  # A fixed nonce is safe because each key encrypts only one box.
# These fields of an item's head, like its kind, are moved into the ciphertext.
_HIDDEN_FIELDS = ("re", "thread", "to_session", "from_session", "repository", "wake_depth")


class DecryptionKey:
    """An X25519 private key. `public` is the raw public key and `key` its base64url form."""

    __slots__ = ("_private", "key", "public")

    def __init__(self, seed: bytes) -> None:
        """Create the key from a 32-byte RFC 7748 private key."""
        self._private = X25519PrivateKey.from_private_bytes(seed)
        self.public = self._private.public_key().public_bytes_raw()
        self.key = canonical.encode_base64(self.public)

    def exchange(self, public_key: bytes) -> bytes:
        """Return the 32-byte X25519 shared secret; raise ValueError for a small-order key."""
        return self._private.exchange(X25519PublicKey.from_public_bytes(public_key))


def can_encrypt(key: str) -> bool:
    """Return whether a base64url X25519 public key is well formed and not of small order."""
    try:
        DecryptionKey(bytes(32)).exchange(canonical.decode_base64(key, 32))
    except (ValueError, RuleError):
        return False
    return True


def derive_decryption_key(signer: Signer) -> DecryptionKey:
    """Derive a peer's X25519 decryption key from its signing key (SEAL-1)."""
    return DecryptionKey(signer.derive_secret(_KEY_DERIVATION_INFO))


@record(kw_only=True)
class EncryptedAttachment:
    """The metadata of an encrypted attachment, which only the recipient can read.

    Attributes:
        sha256: The hash of the encrypted file, which the enclosing item also lists.
        size: The size of the plaintext in bytes.
        name: The file name.
        key: The key that decrypts the file.
    """

    sha256: Hash
    size: Annotated[int, Between(0, limits.blob_bytes_max)]
    name: Line
    key: Key


@record(kw_only=True)
class _PlaintextHead:
    """The fields of the plaintext other than its body."""

    kind: str
    re: ItemId | None = None
    thread: ItemId | None = None
    attachments: Annotated[tuple[EncryptedAttachment, ...], AtMost(limits.attachments_max)] = ()
    to_session: SessionName | None = None
    from_session: SessionName | None = None
    repository: RepositoryName | None = None
    wake_depth: Count | None = None


@record
class DecryptedItem:
    """A decrypted message with its attachments' metadata. It keeps the encrypted message's id."""

    item: Item
    files: tuple[EncryptedAttachment, ...]


def encrypt_item(
    head: ItemHead,
    body: Body,
    files: Sequence[tuple[EncryptedAttachment, int]],
    network: str,
    audience: str,
    recipient_key: str,
    seed: bytes,
) -> tuple[Item, bytes]:
    """Encrypt a message (item) so that only one recipient can read it.

    Args:
        head: The head of the item. Its kind, reply id, thread and session fields are encrypted.
        body: The content to encrypt.
        files: Each attachment's metadata, with the size in bytes of its encrypted file.
        network: The network id.
        audience: The recipient's full address.
        recipient_key: The recipient's X25519 public key in base64url.
        seed: 32 random bytes that are used for this item only.

    Returns:
        The encrypted item and its plaintext.

    Raises:
        ValueError: The encrypted item would be too large.
    """
    inner_head = _PlaintextHead(
        kind=body.kind,
        attachments=tuple(attachment for attachment, _ in files),
        **{name: getattr(head, name) for name in _HIDDEN_FIELDS},
    )
    fields = wire.dump(inner_head) | {"body": wire.dump(body)}
    if not files:
        del fields["attachments"]
    plaintext = canonical.encode(fields)
    ephemeral = DecryptionKey(seed)
    key = _derive_item_key(ephemeral, canonical.decode_base64(recipient_key, 32), ephemeral.public)
    associated_data = build_associated_data(network, head.author, audience, head.salt)
    ciphertext = ChaCha20Poly1305(key).encrypt(_NONCE, plaintext, associated_data)
    outer_head = replace(
        head,
        kind=Encrypted.kind,
        **dict.fromkeys(_HIDDEN_FIELDS),
        attachments=tuple(
            Attachment(sha256=attachment.sha256, size=size) for attachment, size in files
        ),
    )
    encrypted = Encrypted(
        ephemeral_key=ephemeral.key, ciphertext=canonical.encode_base64(ciphertext)
    )
    return build_item(outer_head, encrypted), plaintext


def decrypt_item(
    item: Item, network: str, audience: str, decryption_keys: Iterable[DecryptionKey]
) -> DecryptedItem | None:
    """Decrypt an item with the first key that works, or return None if none does.

    Args:
        item: The encrypted item.
        network: The network id.
        audience: The full address that the item was sent to.
        decryption_keys: The keys to try, in order.
    """
    encrypted = item.body
    if not isinstance(encrypted, Encrypted):
        return None
    associated_data = build_associated_data(network, item.head.author, audience, item.head.salt)
    try:
        ephemeral = canonical.decode_base64(encrypted.ephemeral_key, 32)
        ciphertext = canonical.decode_base64(
            encrypted.ciphertext, len(encrypted.ciphertext) * 3 // 4
        )
    except RuleError:
        return None
    for key in decryption_keys:
        try:
            cipher = ChaCha20Poly1305(_derive_item_key(key, ephemeral, ephemeral, key.public))
            return parse_plaintext(item, cipher.decrypt(_NONCE, ciphertext, associated_data))
        except (InvalidTag, ValueError, RuleError):
            continue
    return None


def parse_plaintext(item: Item, plaintext: bytes) -> DecryptedItem:
    """Build the readable message from an encrypted item and its decrypted bytes.

    Raises RuleError if those bytes are malformed.
    """
    value = canonical.decode(plaintext)
    inner_head = wire.validate(_PlaintextHead, plaintext, "SEAL-4")
    hidden = {name: getattr(inner_head, name) for name in _HIDDEN_FIELDS}
    head = replace(item.head, kind=inner_head.kind, **hidden)
    body = (
        None
        if inner_head.kind == Encrypted.kind
        else parse_body(inner_head.kind, value.get("body"))
    )
    return DecryptedItem(replace(item, head=head, body=body), inner_head.attachments)


def build_associated_data(network: str, author: str, audience: str, salt: str) -> bytes:
    """Return the AEAD associated data that binds a ciphertext to its enclosing item (SEAL-3).

    Args:
        network: The network id.
        author: The author's full address.
        audience: The recipient's full address.
        salt: The salt of the enclosing item.
    """
    fields = {"audience": audience, "author": author, "network": network, "salt": salt}
    return canonical.encode(fields)


def _derive_item_key(
    private_key: DecryptionKey,
    remote_key: bytes,
    ephemeral: bytes,
    recipient_key: bytes | None = None,
) -> bytes:
    return hkdf_sha256(
        private_key.exchange(remote_key), ephemeral + (recipient_key or remote_key), _BOX_KEY_INFO
    )


def encrypt_file(plaintext: bytes, context: bytes, recipient_key: str, signer: Signer) -> bytes:
    """Encrypt an attachment of an unencrypted item for one recipient (XFER-9).

    The ephemeral key is derived from the author's secret and all other inputs. Equal inputs
    therefore give the same file, which is stored once, and no key encrypts two plaintexts.

    Args:
        plaintext: The content.
        context: The bytes that the recipient must supply too, which prevents a replay of the file.
        recipient_key: The recipient's X25519 public key in base64url.
        signer: The author's signing key.
    """
    recipient = canonical.decode_base64(recipient_key, 32)
    digests = sha256(context).digest() + sha256(plaintext).digest()
    ephemeral = DecryptionKey(signer.derive_secret(_FILE_KEY_INFO + recipient + digests))
    salt = ephemeral.public + recipient
    key = hkdf_sha256(ephemeral.exchange(recipient), salt, _FILE_KEY_INFO + context)
    return ephemeral.public + b"".join(encrypt_parts(key, [plaintext]))


def decrypt_file(data: bytes, context: bytes, decryption_keys: Iterable[DecryptionKey]) -> bytes:
    """Decrypt the output of `encrypt_file` with the first key that works.

    Raises:
        RuleError: The file is damaged, or was encrypted for another key or context.
    """
    ephemeral = data[:32]
    for private_key in decryption_keys:
        try:
            salt = ephemeral + private_key.public
            key = hkdf_sha256(private_key.exchange(ephemeral), salt, _FILE_KEY_INFO + context)
            return b"".join(decrypt_parts(key, [data[32:]]))
        except (ValueError, RuleError):
            continue
    raise RuleError("XFER-9", "an attachment is damaged or was not encrypted for this peer")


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
            raise RuleError(
                "SEAL-7", "the encrypted attachment was modified or truncated"
            ) from error


def _iter_chunks(parts: Iterable[bytes], size: int) -> Iterator[tuple[int, bytes, bool]]:
    """Yield (index, chunk, is_last). The last chunk may be short, or empty for an empty file."""
    buffer = b""
    index = 0
    for part in parts:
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
