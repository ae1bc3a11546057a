"""A steward's own keys: becoming one more steward, unlocking a key, changing it for a new one.

Rules: a new key lies beside the present one before anybody signs for it, and takes its place once a
root is in force that names it; so a death at any point loses neither. Not here: what keys may sign.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection
from dataclasses import replace

from peer.core import keys
from peer.core.clock import Clock, Entropy
from peer.core.shared_folder import open_share
from peer.governance.pinning import check_pinned_root, check_root_fingerprint
from peer.governance.verify_documents import open_marker
from peer.stewards.delegation import RootChange, sign_next_root
from peer.stewards.signing import SigningSession
from peer.stewards.store import FolderArchive
from peer.storage.drive_type import check_home_location
from peer.storage.paths import (
    Identity,
    get_identity_dir,
    list_identities,
    make_private_folder,
    normalize_share_path,
    read_identity,
    read_private,
    save_identity,
    write_private,
)
from soma_protocol import limits
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError
from soma_protocol.governance.documents import Root
from soma_protocol.records import record
from soma_protocol.signing import Signer
from soma_registry import layout, steward_documents


@record
class CreatedSteward:
    """A steward's key that signs nothing yet; `pinned`: the root's fingerprint was given."""

    identity: Identity
    folder: str
    pinned: bool


def create_steward(
    home: str,
    share_path: str,
    name: str,
    root: str | None,
    passphrase: bytes | None,
    clock: Clock,
    entropy: Entropy,
) -> CreatedSteward:
    """Make a steward's key in this home for the network of a shared folder.

    Raises UsageError where this home has such a steward already, WrongShareError where the folder
    is no network or its root has another fingerprint than `root`.
    """
    path = normalize_share_path(share_path)
    check_home_location(home, path)
    share = open_share(path, name, entropy)
    cluster, first = open_marker(steward_documents.fetch_marker(share), None)
    check_root_fingerprint(first.digest, root)
    check_pinned_root(home, path, first.digest, root)
    for _, known in list_identities(home, "stewards", name):
        if known.network == first.digest:
            raise UsageError(
                f"this home holds a key of the steward {name} already;"
                " `peer steward rotate --new-key` changes it"
            )
    seed = entropy.random_bytes(limits.seed_bytes)
    folder = get_identity_dir(home, "stewards", f"{name}@{cluster}", first.digest)
    make_private_folder(folder)
    signer = store_steward_key(folder, seed, passphrase, entropy)
    identity = Identity(
        name=name, cluster=cluster, network=first.digest, share=path, key=signer.key
    )
    save_identity(home, "stewards", identity)
    FolderArchive(folder).store(first)
    return CreatedSteward(identity, folder, root is not None)


def store_steward_key(
    folder: str, seed: bytes, passphrase: bytes | None, entropy: Entropy, name: str = keys.KEY_FILE
) -> Signer:
    """Keep a steward's seed, encrypted where there is a passphrase."""
    if passphrase is None:
        return keys.store_key(folder, seed, name)
    return keys.store_encrypted_key(folder, seed, passphrase, entropy, name)


def back_up_steward(folder: str, identity: Identity, destination: str | None) -> str | None:
    """Copy a steward's directory into the folder `to`, as it is: where the copy is.

    Without `to` only note that there is a backup. The note is of this key: the next one needs
    another backup. HomeError where it cannot be written.
    """
    copy = None
    if destination is not None:
        copy = os.path.join(os.path.abspath(destination), os.path.basename(folder))
        for at, _, files in os.walk(folder):
            there = os.path.normpath(os.path.join(copy, os.path.relpath(at, folder)))
            make_private_folder(there)
            for name in files:
                if not name.endswith(".lock"):
                    write_private(os.path.join(there, name), read_private(os.path.join(at, name)))
    keys.record_backup(folder, identity.key)
    return copy


class KeyRing:
    """The keys of a steward's directory; `ask` gives the passphrase, and is asked once."""

    def __init__(
        self, home: str, folder: str, identity: Identity, ask_passphrase: Callable[[], bytes]
    ):
        self._home = home
        self._folder = folder
        self._identity = identity
        self._ask_passphrase = ask_passphrase
        self._cached_passphrase: bytes | None = None
        self._loaded: dict[str, Signer] = {}

    def unlock(self) -> Signer:
        """The key that signs; HumanNeededError where the passphrase is wrong."""
        return self._load(keys.KEY_FILE)

    def ensure_next_key(self, entropy: Entropy) -> Signer:
        """The key that follows this one, made where there is none yet."""
        if not keys.has_next_key(self._folder):
            self.unlock()  # the passphrase is the right one, and encrypts the new key, too
            store_steward_key(
                self._folder,
                entropy.random_bytes(limits.seed_bytes),
                self._get_passphrase(),
                entropy,
                keys.NEXT_KEY_FILE,
            )
        return self._load(keys.NEXT_KEY_FILE)

    def promote_next_key(self, root_keys: Collection[str]) -> Identity:
        """The identity by the keys that the root in force names: the next key may be one now."""
        if not keys.has_next_key(self._folder):
            return self._identity
        fresh = self._load(keys.NEXT_KEY_FILE)
        if fresh.key in root_keys:
            keys.promote_next_key_file(self._folder)
            self._identity = replace(self._identity, key=fresh.key)
            own = read_identity(self._folder)  # it may sign for another cluster now
            save_identity(self._home, "stewards", replace(own, key=fresh.key))
            self._loaded = {keys.KEY_FILE: fresh}
        return self._identity

    def _load(self, name: str) -> Signer:
        if name not in self._loaded:
            passphrase = self._get_passphrase()
            self._loaded[name] = (
                keys.load_key(self._folder, name)
                if passphrase is None
                else keys.load_encrypted_key(self._folder, passphrase, name)
            )
        return self._loaded[name]

    def _get_passphrase(self) -> bytes | None:
        if self._cached_passphrase is None and keys.is_key_encrypted(self._folder):
            self._cached_passphrase = self._ask_passphrase()
        return self._cached_passphrase


def rotate_root(
    signing: SigningSession,
    ring: KeyRing,
    change: RootChange,
    disown: Collection[str],
    *,
    new_key: bool,
) -> Root:
    """Sign the next root, with documents by their file names, and perhaps a new key of one's own.

    NotFoundError where a file that is disowned is none in charter/ or orders/.
    """
    known = signing.load_catalog()
    paths = {
        layout.document_path(d.type, d.number, d.digest).rpartition("/")[2]: d.digest
        for d in known.documents.values()
    }
    names = [path.rpartition("/")[2] for path in disown]
    if unknown := [name for name in names if name not in paths]:
        raise NotFoundError(f"no document {unknown[0]} that verifies; see charter/ and orders/")
    fresh = None
    if new_key:
        if signing.identity.name not in {one.name for one in known.trust.root.stewards}:
            raise HumanNeededError(
                "the root does not name you; who delegated to you has to name another key"
            )
        fresh = ring.ensure_next_key(signing.entropy)
        change = replace(change, add={**change.add, signing.identity.name: fresh.key})
    body = sign_next_root(signing, replace(change, disown={paths[one] for one in names}), fresh)
    ring.promote_next_key([steward.key for steward in body.stewards])
    return body
