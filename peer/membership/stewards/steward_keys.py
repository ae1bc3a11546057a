"""Create, unlock, back up and rotate a steward's own key.

A new key is stored next to the current one before anything is signed for it, and replaces it only
once an effective root names it. A crash at any point therefore loses neither key. Signing
permissions are in `delegation`.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from peer.home import keychain, keys
from peer.home.clock import Entropy
from peer.home.shared_folder import open_share
from peer.home.storage.location import check_home_location, require_outside_share
from peer.home.storage.paths import (
    Identity,
    get_identity_dir,
    get_identity_dir_name,
    list_identities,
    make_private_folder,
    normalize_share_path,
    read_identity,
    refuse_old_identity,
    save_identity,
    write_private,
)
from peer.membership.stewards.delegation import RootChange, get_offline_name, sign_next_root
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.store import FolderArchive
from peer.platform.drives import is_inside
from peer.platform.shell import quote_argument
from peer.platform.system import get_user_id
from peer.platform.temporary import open_temporary_directory
from peer.trust.governance.pinning import check_pinned_root
from peer.trust.governance.root_chain import fetch_root_chain
from peer.trust.governance.verify_documents import verify_network_marker
from soma_protocol import limits
from soma_protocol.errors import HomeError, HumanNeededError, NotFoundError, UsageError
from soma_protocol.governance.documents import Root
from soma_protocol.records import record
from soma_protocol.signing import Signer
from soma_registry import steward_documents

# A subfolder of its own keeps a later backup of the daily key from overwriting the root key.
_OFFLINE_FOLDER = "root-keys"


@record
class CreatedSteward:
    """A newly created steward key, which has no permissions yet.

    Attributes:
        identity: The new steward.
        folder: The directory that holds the key.
        pinned: Whether the user supplied the root fingerprint instead of trusting it on first use.
    """

    identity: Identity
    folder: str
    pinned: bool


def create_steward(
    home: str,
    share_path: str,
    name: str,
    root: str | None,
    secret: keys.KeySecret,
    entropy: Entropy,
) -> CreatedSteward:
    """Generate a steward key for an existing network; other stewards must then authorize it.

    Args:
        home: The `PEER_HOME` directory.
        share_path: The network's shared folder.
        name: The steward's name.
        root: The expected root fingerprint, or None to trust the folder on first use.
        secret: The keychain secret or passphrase that encrypts the steward's key, if any.
        entropy: The source of randomness for the key.

    Raises:
        UsageError: This home already has a steward of that name in the network.
        WrongShareError: The folder is not a network, or its root does not match `root`.
    """
    path = normalize_share_path(share_path)
    check_home_location(home, path)
    share = open_share(path, name, entropy, home=home)
    cluster, first_root = verify_network_marker(steward_documents.fetch_marker(share), None)
    roots = fetch_root_chain(share, first_root, root)
    check_pinned_root(home, path, first_root.hash, root)
    for _, existing in list_identities(home, "stewards", name):
        if existing.network == first_root.hash:
            raise UsageError(
                f"this home already has a key for the steward {name}; replace it with `peer "
                "steward rotate --new-key`"
            )
    seed = entropy.random_bytes(limits.seed_bytes)
    folder = get_identity_dir(home, "stewards", f"{name}@{cluster}", first_root.hash)
    make_private_folder(folder)
    signer = keys.store_steward_key(folder, seed, secret, entropy)
    identity = Identity(
        name=name, cluster=cluster, network=first_root.hash, share=path, key=signer.key
    )
    save_identity(home, "stewards", identity)
    for document in roots:
        FolderArchive(folder).store(document)
    return CreatedSteward(identity, folder, root is not None)


def list_keychain_entries(home: str) -> set[str]:
    """Return the keychain entries that the readable steward keys of a home depend on."""
    entries = set()
    for folder, _ in list_identities(home, "stewards", errors=[]):
        for name in keys.list_key_files(folder):
            with suppress(HomeError):
                entries.add(keys.read_protection(folder, name).keychain_entry)
    return entries - {""}


def delete_keychain_entries(home: str) -> None:
    """Delete the keychain entries of a home that is about to be deleted. Backups stay usable.

    Raises:
        KeychainError: The keychain is unavailable.
    """
    for entry in list_keychain_entries(home):
        keychain.delete_secret(entry)


def discard_unused_entry(home: str, entry: str) -> None:
    """Delete a keychain entry if no key of the home depends on it and the keychain answers."""
    if entry and entry not in list_keychain_entries(home):
        with suppress(keychain.KeychainError):
            keychain.delete_secret(entry)


def back_up_steward(folder: str, identity: Identity, destination: str) -> str:
    """Copy a steward's directory to a backup location, and record that the key is backed up.

    The record applies only to the current key, so a new key needs a new backup.

    Args:
        folder: The steward's directory.
        identity: The steward.
        destination: The folder to copy into.

    Returns:
        The path of the copy.

    Raises:
        UsageError: The destination is in the shared folder, or only the keychain unlocks the key.
        HomeError: The copy cannot be written.
    """
    protection = keys.read_protection(folder)
    if protection.keychain_entry and not protection.has_passphrase:
        raise UsageError(
            "a backup of this key would be useless without this machine's keychain",
            "run `peer steward backup DIR`, which asks for a passphrase",
        )
    copy = os.path.join(os.path.abspath(destination), os.path.basename(folder))
    require_outside_share(copy, identity)
    _copy_private_folder(folder, copy)
    keys.record_backup(folder, identity.key)
    return copy


def restore_steward(home: str, source: str, share: str | None) -> Identity:
    """Install a steward from a copy that `back_up_steward` made, and return its identity.

    Args:
        home: The `PEER_HOME` directory.
        source: The copy, or a folder that contains exactly one.
        share: The shared folder's location on this machine. The default is the location that a
            local peer of the same cluster uses, or else the one in the copy.

    Raises:
        UsageError: The source does not identify one copy, or the home has that steward already.
        HomeError: The copy is damaged or unreadable. Nothing was installed.
    """
    copies = [*Path(source).glob("identity.json"), *Path(source).glob("*/identity.json")]
    if not copies:  # `glob` skips the directories that it cannot read.
        backup_pattern = get_identity_dir_name("*@*", "?" * 8)
        for path in (Path(source), *Path(source).glob(backup_pattern)):
            if os.path.isdir(path) and not os.access(path, os.R_OK | os.X_OK):
                raise HomeError(
                    f"no backup was found, but this account cannot read {path}",
                    "if the backup is in there, run "
                    f"`sudo chown -R {get_user_id()} {quote_argument(str(path))}`",
                )
    if len(copies) != 1:
        raise UsageError(
            f"{source} holds {'several backups' if copies else 'no backup'} of a steward's key",
            "name the folder that `peer steward backup` printed",
        )
    refuse_old_identity(str(copies[0].parent), f"the backup {source}")
    make_private_folder(home)
    with open_temporary_directory("restore-", home) as staging:
        copy = os.path.join(staging, "steward")
        _copy_private_folder(str(copies[0].parent), copy)
        return _install_steward(home, copy, share)


def _install_steward(home: str, copy: str, share: str | None) -> Identity:
    """Move a private copy of a backup to its place in the home; see `restore_steward`."""
    identity = read_identity(copy)
    if not identity.network.isalnum():  # It becomes part of a directory name.
        raise HomeError("the backup's identity.json is damaged", "use another backup")
    folder = get_identity_dir(home, "stewards", identity.address, identity.network)
    if os.path.lexists(folder):
        raise UsageError(
            f"this home already has a key of {identity.name}",
            f"to replace it, first move {folder} out of the home",
        )
    local_shares = (
        peer.share
        for _, peer in list_identities(home, "peers", errors=[])
        if (peer.network, peer.cluster) == (identity.network, identity.cluster)
    )
    location = normalize_share_path(share) if share else next(local_shares, identity.share)
    identity = replace(identity, share=location)
    require_outside_share(folder, identity)
    make_private_folder(os.path.dirname(folder))
    os.rename(copy, folder)
    save_identity(home, "stewards", identity)
    return identity


def _copy_private_folder(source: str, target: str) -> None:
    """Copy a folder without its lock files, so that only the owner can read the copy.

    The source may have any permissions, because a drive with FAT or exFAT cannot store them.
    """
    for source_dir, _, files in os.walk(source):
        target_dir = os.path.normpath(os.path.join(target, os.path.relpath(source_dir, source)))
        make_private_folder(target_dir)
        for name in files:
            if not name.endswith(".lock"):
                try:
                    data = Path(source_dir, name).read_bytes()
                except OSError as error:
                    raise HomeError(
                        f"cannot read {name} in {source_dir} ({error.strerror})",
                        "check the drive and the file's permissions",
                    ) from error
                write_private(os.path.join(target_dir, name), data)


class StewardKeys:
    """A steward's current and next signing keys, unlocked on first use."""

    def __init__(
        self,
        home: str,
        folder: str,
        identity: Identity,
        ask_passphrase: Callable[[str], bytes],
        *,
        prefers_passphrase: bool = False,
    ):
        """Prepare to unlock the keys in a steward's directory.

        Args:
            home: The `PEER_HOME` directory.
            folder: The steward's directory.
            identity: The steward.
            ask_passphrase: Returns a passphrase, given a description such as "the key of kay".
            prefers_passphrase: Do not wait for the keychain if a passphrase also unlocks a key.
        """
        self._home = home
        self._folder = folder
        self._identity = identity
        self._ask_passphrase = ask_passphrase
        self._prefers_passphrase = prefers_passphrase
        self._passphrase: bytes | None = None
        self._secret: keys.KeySecret = None  # That of the current key, once it is unlocked.
        self._loaded: dict[str, Signer] = {}

    def unlock(self) -> Signer:
        """Return the steward's current signing key, using the keychain or a passphrase.

        Raises:
            HumanNeededError: The passphrase is wrong, or the keychain is unavailable.
        """
        return self._load(keys.KEY_FILE)

    def protect(self, secret: keys.KeySecret, entropy: Entropy) -> None:
        """Encrypt all key files with a new secret. A passphrase survives a move to the keychain.

        Raises:
            HumanNeededError: A key cannot be unlocked. Nothing was changed.
        """
        former_entry = keys.read_protection(self._folder).keychain_entry
        names = keys.list_key_files(self._folder)
        seeds = {name: self._open(self._folder, name)[0] for name in names}
        if isinstance(secret, keys.KeychainSecret) and self._passphrase and not secret.fallback:
            secret = keys.add_fallback(secret, self._passphrase, entropy)
        # The current key goes last, so that an interrupted change does not look complete.
        for name in reversed(names):
            keys.store_steward_key(self._folder, seeds[name], secret, entropy, name)
        self._secret = secret
        discard_unused_entry(self._home, former_entry)

    def make_portable(self, choose_passphrase: Callable[[], bytes], entropy: Entropy) -> None:
        """Let a passphrase unlock a key that the keychain protects, so that a copy works elsewhere.

        An earlier passphrase is replaced unless it has just been entered, because the user rarely
        needs it and may have forgotten it.
        """
        if not keys.read_protection(self._folder).keychain_entry:
            return
        self.unlock()
        if isinstance(self._secret, keys.KeychainSecret) and self._passphrase is None:
            self._passphrase = choose_passphrase()
            self.protect(keys.add_fallback(self._secret, self._passphrase, entropy), entropy)

    def is_unlocked_by_keychain(self) -> bool:
        """Unlock the current key, and return whether the keychain did that."""
        self.unlock()
        return self._secret is not None and self._passphrase is None

    def ensure_next_key(self, entropy: Entropy) -> Signer:
        """Return the key that will replace the current one, generating it if there is none yet."""
        if not keys.has_next_key(self._folder):
            return self.generate_next_key(entropy)
        return self._load(keys.NEXT_KEY_FILE)

    def generate_next_key(self, entropy: Entropy) -> Signer:
        """Generate the next key, discarding an earlier one, which a thief may have copied."""
        self.unlock()  # This verifies the secret, which also encrypts the new key.
        seed = entropy.random_bytes(limits.seed_bytes)
        keys.store_steward_key(self._folder, seed, self._secret, entropy, keys.NEXT_KEY_FILE)
        self._loaded.pop(keys.NEXT_KEY_FILE, None)
        return self._load(keys.NEXT_KEY_FILE)

    def promote_next_key(self, root_keys: Collection[str]) -> Identity:
        """Make the next key the current one if it is among `root_keys`, and return the identity."""
        if not keys.has_next_key(self._folder):
            return self._identity
        next_signer = self._load(keys.NEXT_KEY_FILE)
        if next_signer.key in root_keys:
            self._identity = replace(self._identity, key=next_signer.key)
            stored = read_identity(self._folder)  # The session may be acting for another cluster.
            save_identity(self._home, "stewards", replace(stored, key=next_signer.key))
            # The key file moves last, so that the next command repeats an interrupted switch.
            if self.unlock().key in root_keys:  # It has moved offline, so no copy may remain.
                keys.discard_old_key_files(self._folder)
            else:
                keys.promote_next_key_file(self._folder)
            self._loaded = {keys.KEY_FILE: next_signer}
        return self._identity

    def unlock_offline_key(self, directory: str) -> Signer:
        """Load the root key that `move_root_key_offline` wrote into a directory.

        Raises:
            NotFoundError: The directory has no key of this steward.
        """
        for folder in (
            os.path.join(directory, _OFFLINE_FOLDER, os.path.basename(self._folder)),
            directory,
        ):
            if os.path.exists(os.path.join(folder, keys.KEY_FILE)):
                return Signer(self._open(folder, keys.KEY_FILE)[0])
        raise NotFoundError(
            f"{directory} has no root key of {self._identity.name}",
            "pass the folder that you gave to `peer steward offline`",
        )

    def _load(self, name: str) -> Signer:
        """Load and cache a key file, decrypting it if necessary."""
        if name not in self._loaded:
            seed, secret = self._open(self._folder, name)
            self._loaded[name] = Signer(seed)
            if name == keys.KEY_FILE:
                self._secret = secret
        return self._loaded[name]

    def _open(self, folder: str, name: str) -> tuple[bytes, keys.KeySecret]:
        """Return the seed in a key file, and the secret that encrypts it."""
        protection = keys.read_protection(folder, name)
        if protection.kind == "none":
            return keys.load_seed(folder, name), None
        label = f"the {'key' if folder == self._folder else 'root key'} of {self._identity.name}"

        def open_with(secret: keys.KeySecret) -> tuple[bytes, keys.KeySecret]:
            return keys.load_steward_seed(folder, secret, name), secret

        if protection.has_passphrase and self._passphrase is not None:
            with suppress(HumanNeededError):  # An offline key may have an earlier passphrase.
                return open_with(keys.recover_secret(folder, name, self._passphrase))
        skips_keychain = (
            protection.has_passphrase and self._prefers_passphrase and self._passphrase is None
        )
        if protection.keychain_entry and not skips_keychain:
            try:
                return open_with(keys.load_keychain_secret(folder, name, keychain.read_secret))
            except keychain.KeychainError as error:
                if not protection.has_passphrase:
                    raise keychain.KeychainError(
                        f"cannot unlock {label}: {error.problem}",
                        "run this in your desktop session, or unlock the keychain (macOS: `security"
                        " unlock-keychain`). `peer steward backup DIR` then sets a passphrase that "
                        "works without it, such as over SSH",
                    ) from error
        passphrase = self._ask_passphrase(label)
        opened = open_with(keys.recover_secret(folder, name, passphrase))
        self._passphrase = passphrase
        return opened


def rotate_root(
    signing: SigningSession, ring: StewardKeys, change: RootChange, *, new_key: bool
) -> Root:
    """Sign the next version of the root, optionally replacing this steward's key.

    Args:
        signing: The steward's session.
        ring: The steward's keys.
        change: The changes to stewards and expiry.
        new_key: Whether to replace this steward's own key.

    Raises:
        HumanNeededError: `new_key` is set, but this steward is not part of the root.
    """
    new_signer = None
    if new_key:
        root = signing.load_catalog().trust.root
        if not any(
            steward.name == signing.identity.name or steward.key == signing.identity.key
            for steward in root.stewards
        ):
            raise HumanNeededError(
                "you are not a steward of the root; the steward who delegated to you must "
                "delegate to your new key"
            )
        new_signer = ring.ensure_next_key(signing.entropy)
        change = replace(change, add={**change.add, signing.identity.name: new_signer.key})
    body = sign_next_root(signing, change, new_signer)
    adopt_next_key(signing, ring, body)
    return body


def adopt_next_key(signing: SigningSession, ring: StewardKeys, root: Root) -> None:
    """Switch to this steward's next key if the root lists it.

    Args:
        signing: The steward's session.
        ring: The steward's keys.
        root: The effective root.
    """
    identity = ring.promote_next_key([steward.key for steward in root.stewards])
    signing.identity = replace(signing.identity, key=identity.key)


def move_root_key_offline(
    signing: SigningSession, ring: StewardKeys, folder: str, destination: str
) -> str:
    """Move this steward's root key out of the home, and give its other roles to a new daily key.

    The key is deleted only after its copy has been read back and the new root is in effect.

    Args:
        signing: The steward's session.
        ring: The steward's keys.
        folder: The steward's directory.
        destination: The folder that receives the key, typically on a removable drive.

    Returns:
        The directory that now holds the root key.

    Raises:
        UsageError: The home has no root key, or the destination is unsuitable.
    """
    trust = signing.load_catalog().trust
    identity = signing.identity
    if not trust.may_sign("root", "*", identity.key):
        if any(steward.name == get_offline_name(identity.name) for steward in trust.root.stewards):
            raise UsageError(
                f"the root key of {identity.name} is already offline",
                "keep the folder that received it, even if that command was interrupted",
            )
        raise UsageError(
            f"the key of {identity.name} in this home is not a root key",
            "list the root keys with `peer network show`",
        )
    if any(is_inside(destination, online) for online in (signing.home, *signing.list_locations())):
        raise UsageError(
            f"{destination} is inside the home or the shared folder",
            "choose a folder on a removable drive",
        )
    copy = back_up_steward(folder, identity, os.path.join(destination, _OFFLINE_FOLDER))
    signing.root_signer = ring.unlock_offline_key(destination)
    change = RootChange(add={get_offline_name(identity.name): identity.key})
    rotate_root(signing, ring, change, new_key=True)
    return copy
