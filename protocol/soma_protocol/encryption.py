"""Encryption: an item, and its attachments, that only one reader can open.

An encrypted item is an ordinary item of the kind `encrypted`: its body is a box made for the X25519
key of the reader, with a key that was drawn for this box alone. The box is bound to the network,
author, audience and salt of the item around it, so it can be opened nowhere else and under no other
name:

    key     HKDF-SHA256(X25519(ephemeral, reader), salt = ephemeral key ‖ reader's key)
    box     ChaCha20-Poly1305(key, nonce 0, canonical JSON of what is said, associated data)

Encrypted attachments are chunks of 64 KiB, each encrypted with a counter and a mark of the last one
as its nonce (as STREAM, Hoang et al. 2015, does it) under a key that stands inside the item. A
peer's X25519 key is derived from the seed of its signing key: there is no second secret to keep.

Not here: random numbers (they are arguments), whose key is whose (the roster), files.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Annotated, Any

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
from soma_protocol.wire import AtMost, Between, Hash, ItemId, Key, Line

chunk_bytes = 64 * 1024
tag_bytes = 16
_KEY_DERIVATION_INFO = b"soma/encryption-key/1"
_BOX_KEY_INFO = b"soma/encrypted/1"
_NONCE = bytes(12)  # every key encrypts one box


class DecryptionKey:
    """The private X25519 key of a reader; `key` is the public one, in base64url."""

    __slots__ = ("_private", "key", "public")

    def __init__(self, seed: bytes) -> None:
        """`seed` are the 32 bytes of RFC 7748."""
        self._private = X25519PrivateKey.from_private_bytes(seed)
        self.public = self._private.public_key().public_bytes_raw()
        self.key = canonical.encode_base64(self.public)

    def exchange(self, public_key: bytes) -> bytes:
        """The 32 bytes that both sides know; ValueError for a public key of small order."""
        return self._private.exchange(X25519PublicKey.from_public_bytes(public_key))


def can_encrypt(key: str) -> bool:
    """Whether a public key, in base64url, is one to encrypt with, and none of small order."""
    try:
        DecryptionKey(bytes(32)).exchange(canonical.decode_base64(key, 32))
    except (ValueError, RuleError):
        return False
    return True


def derive_decryption_key(signer: Signer) -> DecryptionKey:
    """The key with which a peer opens what was encrypted for it (SEAL-1)."""
    return DecryptionKey(signer.derive_secret(_KEY_DERIVATION_INFO))


@record(kw_only=True)
class EncryptedAttachment:
    """An attachment as only the reader knows it: its plain `size`, its `name`, its key.

    `sha256` is that of the encrypted file, which the item outside names.
    """

    sha256: Hash
    size: Annotated[int, Between(0, limits.blob_bytes_max)]
    name: Line
    key: Key


@record(kw_only=True)
class _PlaintextHead:
    """What a box says besides its body."""

    kind: str
    re: ItemId | None = None
    thread: ItemId | None = None
    attachments: Annotated[tuple[EncryptedAttachment, ...], AtMost(limits.attachments_max)] = ()


@record
class DecryptedItem:
    """An encrypted item as its author wrote it, under the id of the encrypted one."""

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
    """The encrypted item for the key `reader`, and what is in its box.

    `files`: each with the bytes of the encrypted file; `seed`: 32 random bytes for this box alone.
    ValueError where it would be too large.
    """
    inside = _PlaintextHead(
        kind=body.kind, re=head.re, thread=head.thread, attachments=tuple(one for one, _ in files)
    )
    said = wire.dump(inside) | {"body": wire.dump(body)}
    if not files:
        del said["attachments"]
    plain = canonical.encode(said)
    ephemeral = DecryptionKey(seed)
    key = _derive_box_key(ephemeral, canonical.decode_base64(recipient_key, 32), ephemeral.public)
    bound = build_associated_data(network, head.author, audience, head.salt)
    box = ChaCha20Poly1305(key).encrypt(_NONCE, plain, bound)
    outside = replace(
        head,
        kind=Encrypted.kind,
        re=None,
        thread=None,
        attachments=tuple(Attachment(sha256=one.sha256, size=size) for one, size in files),
    )
    return build_item(
        outside, Encrypted(ephemeral=ephemeral.key, box=canonical.encode_base64(box))
    ), plain


def decrypt_item(
    item: Item, network: str, audience: str, decryption_keys: Iterable[DecryptionKey]
) -> DecryptedItem | None:
    """The item in the box, by the first key that opens it; None where none does."""
    encrypted = item.body
    if not isinstance(encrypted, Encrypted):
        return None
    bound = build_associated_data(network, item.head.author, audience, item.head.salt)
    try:
        ephemeral = canonical.decode_base64(encrypted.ephemeral, 32)
        box = canonical.decode_base64(encrypted.box, len(encrypted.box) * 3 // 4)
    except RuleError:
        return None
    for opener in decryption_keys:
        try:
            cipher = ChaCha20Poly1305(_derive_box_key(opener, ephemeral, ephemeral, opener.public))
            return parse_plaintext(item, cipher.decrypt(_NONCE, box, bound))
        except (InvalidTag, ValueError, RuleError):
            continue
    return None


def parse_plaintext(item: Item, plaintext: bytes) -> DecryptedItem:
    """An encrypted item by what is in its box; RuleError where that is none."""
    value = canonical.decode(plaintext)
    inside = wire.validate(_PlaintextHead, plaintext, "SEAL-4")
    head = replace(item.head, kind=inside.kind, re=inside.re, thread=inside.thread)
    body = None if inside.kind == Encrypted.kind else parse_body(inside.kind, value.get("body"))
    return DecryptedItem(replace(item, head=head, body=body), inside.attachments)


def build_associated_data(network: str, author: str, audience: str, salt: str) -> bytes:
    """The associated data of a box (SEAL-3)."""
    said: dict[str, Any] = {"audience": audience, "author": author}
    return canonical.encode(said | {"network": network, "salt": salt})


def _derive_box_key(
    private_key: DecryptionKey,
    remote_key: bytes,
    ephemeral: bytes,
    recipient_key: bytes | None = None,
) -> bytes:
    return hkdf_sha256(
        private_key.exchange(remote_key), ephemeral + (recipient_key or remote_key), _BOX_KEY_INFO
    )


def encrypt_parts(key: bytes, parts: Iterable[bytes]) -> Iterator[bytes]:
    """A file encrypted under a key that encrypts nothing else; parts of any size."""
    cipher = ChaCha20Poly1305(key)
    for number, chunk, last in _iter_chunks(parts, chunk_bytes):
        yield cipher.encrypt(_chunk_nonce(number, last), chunk, None)


def decrypt_parts(key: bytes, parts: Iterable[bytes]) -> Iterator[bytes]:
    """The file again; RuleError SEAL-7 where anything in it, or its end, was changed.

    What came before that has been given out: whoever writes it down takes it back.
    """
    cipher = ChaCha20Poly1305(key)
    for number, chunk, last in _iter_chunks(parts, chunk_bytes + tag_bytes):
        try:
            yield cipher.decrypt(_chunk_nonce(number, last), chunk, None)
        except (InvalidTag, ValueError) as fault:
            raise RuleError("SEAL-7", "the attachment is not what its author encrypted") from fault


def _iter_chunks(parts: Iterable[bytes], size: int) -> Iterator[tuple[int, bytes, bool]]:
    """(number, chunk, whether it is the last); the last one may be shorter, or empty alone."""
    rest = b""
    number = 0
    for part in parts:
        rest = rest + part if rest else part
        at = 0
        while len(rest) - at > size:
            yield number, rest[at : at + size], False
            at = at + size
            number = number + 1
        rest = rest[at:]
    yield number, rest, True


def _chunk_nonce(number: int, is_last: bool) -> bytes:
    return number.to_bytes(11, "big") + bytes((is_last,))
