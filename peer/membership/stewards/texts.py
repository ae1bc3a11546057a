"""Encrypt and decrypt the texts of steward documents in a steward's commands.

Reading uses the keys of the home's peers, which need no passphrase, and the steward's own key once
it is unlocked.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property

from peer.home import keys
from peer.home.storage.paths import list_identities
from peer.membership.stewards.catalog import DocumentCatalog, predict_trust
from peer.membership.stewards.roster_keys import derive_steward_keys, find_excluded_keys
from peer.trust.governance.document_texts import read_key_file
from soma_protocol import limits
from soma_protocol.errors import HomeError, HumanNeededError
from soma_protocol.file_encryption import DecryptionKey, FileKey
from soma_protocol.governance import texts
from soma_protocol.governance.cluster_keys import (
    find_removed_holders,
    open_all_keys,
    open_current_key,
)
from soma_protocol.governance.documents import ROSTER, Charter, Order, Revocation, Roster
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.records import replace
from soma_protocol.signing import Signer
from soma_registry import layout
from soma_registry.interface import Share


class TextKeys:
    """The keys with which a home reads and writes the texts of one catalog, opened on demand."""

    def __init__(
        self, catalog: DocumentCatalog, home: str, share: Share | None, signers: Sequence[Signer]
    ) -> None:
        """Prepare the keys.

        Args:
            catalog: The verified documents.
            home: The `PEER_HOME` directory, or "" if there is none.
            share: The shared folder with the key files, if it is available.
            signers: The steward's unlocked keys.
        """
        self._catalog = catalog
        self._home = home
        self._share = share
        self._signers = signers

    @cached_property
    def _own_keys(self) -> dict[str, DecryptionKey]:
        own_keys = derive_steward_keys(self._signers)
        peers = list_identities(self._home, "peers", errors=[]) if self._home else []
        for folder, identity in peers:
            if identity.network == self._catalog.trust.network:
                with suppress(HomeError):
                    own_keys |= keys.load_decryption_keys(folder)
        return own_keys

    @cached_property
    def _cluster_keys(self) -> dict[str, FileKey]:
        return open_all_keys(self._iter_rosters(), self._own_keys)

    def _iter_rosters(self) -> Iterator[Roster]:
        for document in self._catalog.documents.iter_by_type(ROSTER):
            yield self._catalog.apply_admissions(document.body)

    def _find_cluster_key(self, key_id: bytes) -> FileKey | None:
        return self._cluster_keys.get(key_id.hex())

    def _find_document_key(self, digest: str, body: texts.TextBody) -> FileKey | None:
        key = texts.unwrap_key(body, self._find_cluster_key)
        key = key or texts.open_steward_box(body, self._own_keys)
        if key is None and body.encrypted and self._share is not None:
            return read_key_file(self._share, digest, body, self._find_cluster_key)
        return key

    def decrypt(self, document: StewardDocument) -> StewardDocument:
        """Return a document whose body has its texts, or the same one if they are unreadable."""
        body = document.body
        if not isinstance(body, texts.TextBody) or not texts.is_unreadable(body):
            return document
        key = self._find_document_key(document.hash, body)
        return document if key is None else replace(document, body=texts.decrypt_texts(body, key))

    def decrypt_catalog(self) -> None:
        """Make the catalog return decrypted documents from now on."""
        catalog = self._catalog
        catalog.cache.decrypt = self.decrypt
        for digest, halt in catalog.effective.halts.items():
            if halt.encrypted and isinstance(body := catalog.documents[digest].body, Order):
                catalog.effective.halts[digest] = body

    def encrypt(self, body: texts.TextBody, cluster: str) -> texts.TextBody:
        """Encrypt a body's texts for a cluster. Without a usable key, a reason is left out.

        Raises:
            HumanNeededError: The body is a charter with texts, and there is no usable key.
        """
        catalog = self._catalog
        body = replace(body, encrypted=None)
        roster = catalog.get_effective(ROSTER, cluster)
        key = None
        if roster and isinstance(roster.body, Roster) and self._may_use_key(roster, body):
            key = open_current_key(roster.body, self._own_keys)
        if not isinstance(body, Charter):
            return texts.encrypt_texts(body, key) if key else texts.remove_texts(body)
        if key is None:
            if body == texts.remove_texts(body):
                return body  # Rules and budgets need no key.
            raise HumanNeededError(
                f"the charter cannot be encrypted, because you have no current key of {cluster}",
                "a steward of that cluster must run `peer steward rotate --cluster-key`",
            )
        # A steward who signs in another cluster may lack the cluster key.
        trust = catalog.trust
        excluded = find_excluded_keys(catalog, cluster)
        stewards = dict.fromkeys(
            steward for grant in trust.grants for steward in sorted(grant.keys - excluded)
        )
        readers = [
            steward for steward in stewards if trust.may_sign("charter", body.scope, steward)
        ]
        return texts.encrypt_texts(body, key, readers[: limits.signatures_max])

    def _may_use_key(self, document: StewardDocument, body: texts.TextBody) -> bool:
        """Return whether a roster's key has no removed holder, other than those `body` restores."""
        catalog = self._catalog
        roster = catalog.apply_admissions(document.body)
        removed = find_removed_holders(roster, document.keys, catalog.trust, catalog.list_confirmed)
        is_root = any(catalog.trust.root.get_steward_name(signer.key) for signer in self._signers)
        if removed and is_root and isinstance(body, Revocation):
            trust = predict_trust(catalog, [body], body.at)
            removed &= find_removed_holders(roster, document.keys, trust, catalog.list_confirmed)
        return not removed

    def publish_key_files(
        self, documents: Iterable[StewardDocument], roster: Roster, share: Share
    ) -> None:
        """Let a new cluster read the texts of existing documents.

        Args:
            documents: The documents that apply to it.
            roster: Its first roster.
            share: Its shared folder.
        """
        cluster_key = open_current_key(roster, self._own_keys)
        if cluster_key is None:
            return
        for document in documents:
            body = document.body
            if isinstance(body, texts.TextBody) and (
                key := self._find_document_key(document.hash, body)
            ):
                path = layout.document_key_path(document.hash)
                share.write(path, texts.wrap_key(body, key, cluster_key))
