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
from peer.core.share import open_share
from peer.governance.pinning import check_pinned, check_root
from peer.governance.verify import open_marker
from peer.stewards.delegation import Change, sign_next_root
from peer.stewards.signed_documents import DocumentFolder
from peer.stewards.signing import Signing
from peer.storage.filesystem import check_home
from peer.storage.paths import (
    Identity,
    directory,
    full_path,
    identities,
    make_private_folder,
    read_identity,
    read_private,
    save_identity,
    write_private,
)
from protocol import limits
from protocol.errors import HumanNeededError, NotFoundError, UsageError
from protocol.governance.documents import Root
from protocol.records import record
from protocol.signing import Signer
from registry import layout, steward_documents


@record
class MadeSteward:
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
) -> MadeSteward:
    """Make a steward's key in this home for the network of a shared folder.

    Raises UsageError where this home has such a steward already, WrongShareError where the folder
    is no network or its root has another fingerprint than `root`.
    """
    path = full_path(share_path)
    check_home(home, path)
    share = open_share(path, name, entropy)
    cluster, first = open_marker(steward_documents.fetch_marker(share), None)
    check_root(first.digest, root)
    check_pinned(home, path, first.digest, root)
    for _, known in identities(home, "stewards", name):
        if known.network == first.digest:
            raise UsageError(
                f"this home holds a key of the steward {name} already;"
                " `peer steward rotate --new-key` changes it"
            )
    seed = entropy.draw(limits.seed_bytes)
    folder = directory(home, "stewards", f"{name}@{cluster}", first.digest)
    make_private_folder(folder)
    signer = store_steward_key(folder, seed, passphrase, entropy)
    identity = Identity(
        name=name, cluster=cluster, network=first.digest, share=path, key=signer.key
    )
    save_identity(home, "stewards", identity)
    DocumentFolder(folder).keep(first)
    return MadeSteward(identity, folder, root is not None)


def store_steward_key(
    folder: str, seed: bytes, passphrase: bytes | None, entropy: Entropy, name: str = keys.KEY
) -> Signer:
    """Keep a steward's seed, encrypted where there is a passphrase."""
    if passphrase is None:
        return keys.store_key(folder, seed, name)
    return keys.store_encrypted_key(folder, seed, passphrase, entropy, name)


def back_up(folder: str, identity: Identity, to: str | None) -> str | None:
    """Copy a steward's directory into the folder `to`, as it is: where the copy is.

    Without `to` only note that there is a backup. The note is of this key: the next one needs
    another backup. HomeError where it cannot be written.
    """
    copy = None
    if to is not None:
        copy = os.path.join(os.path.abspath(to), os.path.basename(folder))
        for at, _, files in os.walk(folder):
            there = os.path.normpath(os.path.join(copy, os.path.relpath(at, folder)))
            make_private_folder(there)
            for name in files:
                if not name.endswith(".lock"):
                    write_private(os.path.join(there, name), read_private(os.path.join(at, name)))
    keys.note_backup(folder, identity.key)
    return copy


class KeyRing:
    """The keys of a steward's directory; `ask` gives the passphrase, and is asked once."""

    def __init__(self, home: str, folder: str, identity: Identity, ask: Callable[[], bytes]):
        self._home = home
        self._folder = folder
        self._identity = identity
        self._ask = ask
        self._asked: bytes | None = None
        self._loaded: dict[str, Signer] = {}

    def unlock(self) -> Signer:
        """The key that signs; HumanNeededError where the passphrase is wrong."""
        return self._load(keys.KEY)

    def next(self, entropy: Entropy) -> Signer:
        """The key that follows this one, made where there is none yet."""
        if not keys.has_next(self._folder):
            self.unlock()  # the passphrase is the right one, and encrypts the new key, too
            store_steward_key(
                self._folder, entropy.draw(limits.seed_bytes), self._passphrase(), entropy,
                keys.NEXT,
            )  # fmt: skip
        return self._load(keys.NEXT)

    def settle(self, named: Collection[str]) -> Identity:
        """The identity by the keys that the root in force names: the next key may be one now."""
        if not keys.has_next(self._folder):
            return self._identity
        fresh = self._load(keys.NEXT)
        if fresh.key in named:
            keys.take_next(self._folder)
            self._identity = replace(self._identity, key=fresh.key)
            own = read_identity(self._folder)  # it may sign for another cluster now
            save_identity(self._home, "stewards", replace(own, key=fresh.key))
            self._loaded = {keys.KEY: fresh}
        return self._identity

    def _load(self, name: str) -> Signer:
        if name not in self._loaded:
            passphrase = self._passphrase()
            self._loaded[name] = (
                keys.load_key(self._folder, name)
                if passphrase is None
                else keys.load_encrypted_key(self._folder, passphrase, name)
            )
        return self._loaded[name]

    def _passphrase(self) -> bytes | None:
        if self._asked is None and keys.is_encrypted(self._folder):
            self._asked = self._ask()
        return self._asked


def rotate_root(
    signing: Signing, ring: KeyRing, change: Change, disown: Collection[str], *, new_key: bool
) -> Root:
    """Sign the next root, with documents by their file names, and perhaps a new key of one's own.

    NotFoundError where a file that is disowned is none in charter/ or orders/.
    """
    known = signing.known()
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
        fresh = ring.next(signing.entropy)
        change = replace(change, add={**change.add, signing.identity.name: fresh.key})
    body = sign_next_root(signing, replace(change, disown={paths[one] for one in names}), fresh)
    ring.settle([steward.key for steward in body.stewards])
    return body
