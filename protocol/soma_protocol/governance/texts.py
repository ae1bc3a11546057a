"""Encrypt the free text of steward documents. Their effect never depends on a key.

A document can apply to several clusters, and no cluster key crosses a bridge. Its texts are
therefore encrypted with a *document key*, which the document carries *wrapped* in the key of the
signer's cluster. For any other cluster, a peer that knows the document key wraps it again.

A decrypted body has both `encrypted` and its texts. `sign_document` signs only the former.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

from soma_protocol import canonical, wire
from soma_protocol.encrypted_fields import (
    decrypt_fields,
    encrypt_fields,
    read_field_key_id,
)
from soma_protocol.errors import RuleError
from soma_protocol.file_encryption import (
    DecryptionKey,
    FileKey,
    build_context,
    decrypt_file,
    encrypt_file,
    encrypted_size,
    make_cluster_key,
    read_key_id,
)
from soma_protocol.governance.cluster_keys import open_box, seal_box
from soma_protocol.governance.documents import (
    Charter,
    Decision,
    EncryptedTexts,
    KeyBox,
    Order,
    Revocation,
)
from soma_protocol.records import replace
from soma_protocol.signing import convert_to_x25519, hkdf_sha256

TextBody = Charter | Order | Decision | Revocation
KeyFinder = Callable[[bytes], FileKey | None]
WRAPPED_KEY_BYTES: Final = encrypted_size(32)
_DOCUMENT_KEY_INFO = b"soma/document-key/1"


def _get_empty_texts(body: TextBody) -> dict[str, Any]:
    if isinstance(body, Charter):
        return {"goals": (), "values": (), "skills": None}
    return {"reason": ""}


def has_texts(body: TextBody) -> bool:
    """Return whether a body has any readable free text."""
    return any(getattr(body, name) for name in _get_empty_texts(body))


def is_unreadable(body: object) -> bool:
    """Return whether a steward document's body has texts that have not been decrypted."""
    return isinstance(body, TextBody) and body.encrypted is not None and not has_texts(body)


def dump_texts(body: TextBody) -> dict[str, Any]:
    """Return a body's readable free text as JSON fields."""
    fields = wire.dump(body)
    return {name: fields[name] for name in _get_empty_texts(body) if fields.get(name)}


def remove_texts[T: TextBody](body: T) -> T:
    """Return a body without its readable free text."""
    return replace(body, **_get_empty_texts(body))


def _build_context(body: TextBody, field: str) -> bytes:
    # The scope keeps a steward from copying another cluster's texts into a document for their own.
    return build_context(body.network, body.scope, f"{body.type}#{field}")


def encrypt_texts[T: TextBody](body: T, cluster_key: FileKey, stewards: Iterable[str] = ()) -> T:
    """Move a body's free text into `encrypted` (TEXT-1).

    Args:
        body: The unsigned body, which has some text.
        cluster_key: The current key of the signer's cluster.
        stewards: The signing keys of the stewards who get a box of the document key.
    """
    digest = canonical.sha256_hex(canonical.encode(wire.dump(body)))
    key = make_cluster_key(hkdf_sha256(cluster_key.secret, digest.encode(), _DOCUMENT_KEY_INFO))
    boxes = []
    for steward in sorted(stewards):
        with suppress(RuleError):  # One steward's unusable key must not block the others.
            box = seal_box(key, body.network, body.scope, convert_to_x25519(steward))
            boxes.append(KeyBox(key=steward, box=box))
    encrypted = EncryptedTexts(
        texts=encrypt_fields(key, _build_context(body, "texts"), dump_texts(body)),
        key=canonical.encode_base64(wrap_key(body, key, cluster_key)),
        boxes=tuple(boxes),
    )
    return replace(remove_texts(body), encrypted=encrypted)


def wrap_key(body: TextBody, document_key: FileKey, cluster_key: FileKey) -> bytes:
    """Encrypt a document's key for the members of a cluster.

    Args:
        body: The document's body.
        document_key: Its key.
        cluster_key: The cluster's current key.
    """
    return encrypt_file(cluster_key, _build_context(body, "key"), document_key.secret)


def unwrap_key(body: TextBody, find_key: KeyFinder, wrapped: bytes | None = None) -> FileKey | None:
    """Return a document's key, or None if it cannot be opened or belongs to another document.

    Args:
        body: The document's body.
        find_key: Returns the cluster key with an id, if the reader has it.
        wrapped: An untrusted result of `wrap_key`. The default is the one in the document.
    """
    if body.encrypted is None:
        return None
    with suppress(RuleError):
        data = canonical.decode_base64(body.encrypted.key) if wrapped is None else wrapped
        if cluster_key := find_key(read_key_id(data)):
            key = make_cluster_key(decrypt_file(cluster_key, _build_context(body, "key"), data))
            return key if key.id == read_field_key_id(body.encrypted.texts) else None
    return None


def open_steward_box(body: TextBody, own_keys: Mapping[str, DecryptionKey]) -> FileKey | None:
    """Return a document's key, given a steward's private keys by their public signing keys."""
    if body.encrypted is None:
        return None
    with suppress(RuleError):
        key_id = read_field_key_id(body.encrypted.texts).hex()
        for entry in body.encrypted.boxes:
            if entry.key in own_keys:
                return open_box(entry.box, key_id, body.network, body.scope, [own_keys[entry.key]])
    return None


def decrypt_texts[T: TextBody](body: T, document_key: FileKey) -> T:
    """Return a verified body with its texts, or unchanged if they are invalid (TEXT-2)."""
    assert body.encrypted is not None
    try:
        fields = decrypt_fields(document_key, _build_context(body, "texts"), body.encrypted.texts)
        texts = {name: fields[name] for name in _get_empty_texts(body) if name in fields}
        merged = canonical.encode_unchecked(wire.dump(body) | texts)
        decrypted = wire.validate(type(body), merged, "TEXT-2")
    except RuleError:
        return body
    is_inconsistent = isinstance(decrypted, Charter) and decrypted.find_inconsistency()
    return body if is_inconsistent else decrypted
