"""Read and plant private files in a test's shared folder, with the keys of their owners."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import closing
from pathlib import Path

from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import Identity, select_identity
from soma_protocol.file_encryption import (
    DecryptionKey,
    FileKey,
    build_context,
    derive_decryption_key,
    derive_pairwise_key,
    find_pairwise_key,
)
from soma_registry import outbox
from soma_registry.layout import Route

_OUTSIDER = DecryptionKey(b"o" * 32)


class AllKeys:
    """A `KeySource` with every key of a test network. An unknown name gets an outsider's key."""

    def __init__(
        self,
        identity: Identity,
        peers: Mapping[str, LocalPeer],
        list_cluster_keys: Callable[[], Iterable[FileKey]] | None,
    ) -> None:
        """Combine the keys. The current cluster key comes first; None means no encryption."""
        self._identity = identity
        self._peers = peers
        self._list_cluster_keys = list_cluster_keys

    def is_encrypted(self) -> bool:
        return self._list_cluster_keys is not None

    def build_context(self, path: str) -> bytes:
        return build_context(self._identity.network, self._identity.cluster, path)

    def select_key(self, route: Route | None) -> FileKey | None:
        assert self._list_cluster_keys is not None
        if route is None:
            return next(iter(self._list_cluster_keys()))
        return derive_pairwise_key(self._get_key(route.writer), self._get_key(route.reader).key)

    def find_key(self, key_id: bytes) -> FileKey | None:
        assert self._list_cluster_keys is not None
        return find_pairwise_key(key_id, map(self._get_key, self._peers)) or next(
            (key for key in self._list_cluster_keys() if key.id == key_id), None
        )

    def _get_key(self, name: str) -> DecryptionKey:
        return derive_decryption_key(self._peers[name].signer) if name in self._peers else _OUTSIDER


def read_own_feed(home: Path, name: str) -> bytes:
    """Return the concatenated plaintexts of the feed of a peer whose home is on disk."""
    peer = open_peer(*select_identity(str(home), "peers", name, None))
    with closing(peer.home):
        pages = outbox.list_pages(peer.share, name, None)
        return b"".join(outbox.read_page(peer.share, None, page) for page in pages)
