"""Decrypt the texts of stored steward documents, and pass their keys on within the cluster.

The texts are stored next to the signed bytes, so reading a goal or a reason needs no key. The key
of a document from another cluster takes the same route as the document: from a peer in the same
home into a *key file*, which every member that has read it restores (TEXT-3).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial

from peer.home.effective_documents import parse_stored_body
from peer.home.encryption.keyring import find_cluster_key, get_writing_key
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.governance.documents import StoredDocument
from peer.home.storage.paths import find_sibling_identities, read_identity
from peer.trust.governance.authorization import list_effective_documents
from soma_protocol import canonical
from soma_protocol.errors import ShareError, SomaError
from soma_protocol.file_encryption import FileKey, make_cluster_key
from soma_protocol.governance.documents import CHARTER, DECISION, ORDER, REVOCATION
from soma_protocol.governance.texts import (
    WRAPPED_KEY_BYTES,
    KeyFinder,
    TextBody,
    decrypt_texts,
    dump_texts,
    unwrap_key,
    wrap_key,
)
from soma_protocol.governance.trust import BODY_TYPES, StewardBody
from soma_registry import layout, steward_documents
from soma_registry.interface import Share

_MAX_KEY_FILES = 64  # The most that one call reads. Charters go first.


def _list_encrypted(peer: LocalPeer) -> list[StoredDocument]:
    """Return the documents in effect that have encrypted texts, charters first."""
    documents = peer.home.documents

    def select() -> list[StoredDocument]:
        if not peer.is_encrypted or peer.identity.network not in documents.get_digests():
            return []
        return [
            stored
            for stored in (*list_effective_documents(peer), *documents.list_by_type(DECISION))
            if stored.type in (CHARTER, ORDER, REVOCATION, DECISION)
            and (stored.texts or _parse(stored).encrypted)
        ]

    return documents.get_derived("encrypted", select)


def _list_undecrypted(peer: LocalPeer) -> list[StoredDocument]:
    return [stored for stored in _list_encrypted(peer) if stored.texts is None]


def _parse(stored: StoredDocument) -> TextBody:
    body = parse_stored_body(BODY_TYPES[stored.type], stored.data)
    assert isinstance(body, TextBody)
    return body


def _store_texts(
    peer: LocalPeer, stored: StoredDocument, key: FileKey, *, is_foreign: bool
) -> None:
    texts = canonical.encode(dump_texts(decrypt_texts(_parse(stored), key)))
    with peer.home.db.atomic():
        peer.home.documents.set_texts(stored.hash, texts, key.secret, is_foreign=is_foreign)


def decrypt_with_own_keys(peer: LocalPeer) -> None:
    """Decrypt the new documents that were signed in the local cluster."""
    for stored in _list_undecrypted(peer):
        if key := unwrap_key(_parse(stored), partial(find_cluster_key, peer)):
            _store_texts(peer, stored, key, is_foreign=False)


def decrypt_with_sibling_keys(
    peer: LocalPeer, may_cross: Callable[[StoredDocument, str], bool]
) -> None:
    """Decrypt documents with the help of this home's peers in other clusters.

    Args:
        peer: The local peer.
        may_cross: Returns whether a document may enter the local cluster from the peer in a
            directory. Any writer can plant another cluster's document in the shared folder.
    """
    for folder in find_sibling_identities(peer.folder) if _list_undecrypted(peer) else ():
        wanted = [stored for stored in _list_undecrypted(peer) if may_cross(stored, folder)]
        if not wanted:
            continue
        with suppress(SomaError):  # That peer's own tick reports its damage.
            sibling = open_peer(folder, read_identity(folder), defer_key=True)
            with closing(sibling.home):
                for stored in wanted:
                    if key := _find_document_key(sibling, stored.hash, _parse(stored)):
                        _store_texts(peer, stored, key, is_foreign=True)


def decrypt_body(peer: LocalPeer, digest: str, body: StewardBody) -> StewardBody:
    """Return a body with its texts if the peer knows their key, and otherwise unchanged.

    Args:
        peer: A local peer.
        digest: The document's digest.
        body: Its validated body.
    """
    if isinstance(body, TextBody) and (key := _find_document_key(peer, digest, body)):
        return decrypt_texts(body, key)
    return body


def _find_document_key(peer: LocalPeer, digest: str, body: TextBody) -> FileKey | None:
    stored = peer.home.documents.get(digest)
    if stored is not None and stored.text_key is not None:
        return make_cluster_key(stored.text_key)
    return unwrap_key(body, partial(find_cluster_key, peer))


def read_key_file(share: Share, digest: str, body: TextBody, find_key: KeyFinder) -> FileKey | None:
    """Return the key in a document's key file, or None if that is missing or unusable.

    Args:
        share: The shared folder.
        digest: The document's digest.
        body: Its body.
        find_key: Returns the cluster key with an id, if the reader has it.
    """
    try:
        wrapped = share.read(layout.document_key_path(digest), WRAPPED_KEY_BYTES)
    except ShareError:
        return None
    return unwrap_key(body, find_key, wrapped)


def decrypt_with_key_files(peer: LocalPeer) -> None:
    """Decrypt the documents of other clusters whose key files have arrived."""
    find_key = partial(find_cluster_key, peer)
    for stored in _list_undecrypted(peer)[:_MAX_KEY_FILES]:
        if key := read_key_file(peer.share, stored.hash, _parse(stored), find_key):
            _store_texts(peer, stored, key, is_foreign=True)


def restore_key_files(peer: LocalPeer) -> None:
    """Write the missing or damaged key files of the documents that came from other clusters."""
    foreign = [
        (stored, stored.text_key)
        for stored in _list_encrypted(peer)
        if stored.is_foreign and stored.text_key
    ]
    cluster_key = get_writing_key(peer) if foreign else None
    if cluster_key is None:
        return
    for stored, secret in foreign[:_MAX_KEY_FILES]:
        body = _parse(stored)
        if not read_key_file(peer.share, stored.hash, body, partial(find_cluster_key, peer)):
            wrapped = wrap_key(body, make_cluster_key(secret), cluster_key)
            with suppress(ShareError):  # Another member may be able to write it.
                path = layout.document_key_path(stored.hash)
                steward_documents.overwrite_file(peer.share, path, wrapped)
