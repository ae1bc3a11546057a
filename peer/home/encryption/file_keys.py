"""Supply the local peer's keys to the encrypting layer of the shared folder.

The keyring and the ciphers are imported on first use, because hooks open a peer without them.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from soma_protocol import limits
from soma_protocol.errors import HomeError, MissingKeyError, RuleError

if TYPE_CHECKING:
    from peer.home.encryption.key_holder import KeyHolder
    from soma_protocol.file_encryption import DecryptionKey, FileKey
    from soma_registry.layout import Route

_MAX_CACHED_KEYS = 4 * limits.members_max  # A forged file can name any public key.


class PeerKeys:
    """The `KeySource` of a peer. Pairwise keys are cached until a steward document changes."""

    def __init__(self, peer: KeyHolder) -> None:
        self._peer = peer

    def is_encrypted(self) -> bool:
        """Return whether the network encrypts its files."""
        return self._peer.is_encrypted

    def build_context(self, path: str) -> bytes:
        """Return the bytes that bind a file to its network, cluster and path."""
        from soma_protocol.file_encryption import build_context

        return build_context(self._peer.identity.network, self._peer.identity.cluster, path)

    def select_key(self, route: Route | None) -> FileKey | None:
        """Return the key for writing a file, or None if its readers have no valid key."""
        peer = self._peer
        name = f"writing_key:{peer.signer.key}:{route.reader if route else ''}"
        return peer.home.documents.get_derived(name, partial(self._derive_writing_key, route))

    def _derive_writing_key(self, route: Route | None) -> FileKey | None:
        from peer.home.encryption import keyring
        from soma_protocol.file_encryption import derive_pairwise_key

        if route is None:
            return keyring.get_writing_key(self._peer)
        public_key = keyring.find_member_key(self._peer, route.reader)
        try:
            return derive_pairwise_key(self._load_own_key(), public_key) if public_key else None
        except RuleError:
            return None

    def find_key(self, key_id: bytes) -> FileKey | None:
        """Return the cluster key or pairwise key with an id, or None if the peer lacks it."""
        name = f"reading_keys:{self._peer.signer.key}"
        cache = self._peer.home.documents.get_derived(name, dict[bytes, "FileKey"])
        if key_id not in cache and (key := self._derive_reading_key(key_id)):
            if len(cache) >= _MAX_CACHED_KEYS:
                cache.clear()
            cache[key_id] = key
        return cache.get(key_id)

    def _derive_reading_key(self, key_id: bytes) -> FileKey | None:
        from peer.home.encryption import keyring
        from soma_protocol.file_encryption import CLUSTER_ID_BYTES, find_pairwise_key

        own_key = self._load_own_key()
        if len(key_id) == CLUSTER_ID_BYTES:
            return keyring.find_cluster_key(self._peer, key_id)
        return find_pairwise_key(key_id, [own_key]) or find_pairwise_key(
            key_id, keyring.list_own_keys(self._peer)
        )

    def _load_own_key(self) -> DecryptionKey:
        """Return the current private key.

        Raises:
            MissingKeyError: It is unreadable, as in an agent's sandbox. This is a local failure,
                so callers quarantine no file for it.
        """
        from soma_protocol.file_encryption import derive_decryption_key

        signer = self._peer.signer
        try:
            return self._peer.home.documents.get_derived(
                f"decryption_key:{signer.key}", partial(derive_decryption_key, signer)
            )
        except HomeError as error:
            raise MissingKeyError(error.problem, error.remedy) from error
