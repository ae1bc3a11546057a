"""Store and load private keys: plain files for peers, optionally encrypted ones for stewards.

    key         the current signing key
    key.next    the requested new key, until a steward admits it
    key.1 …     retired keys, oldest first, kept to decrypt older messages

A steward's seed is encrypted with ChaCha20-Poly1305 under a key derived from the passphrase with
Argon2id (RFC 9106; t = 3, 64 MiB, 4 lanes). PKCS #8 encryption is not used because libraries offer
it only with much weaker key derivation.

By default, a random secret in the system's keychain takes the place of the passphrase. The key file
may also hold that secret encrypted with a passphrase, so that it can be opened without the
keychain.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Literal

from peer.home.clock import Entropy
from peer.home.secret_formats import KEY_PREFIX
from peer.home.storage.paths import read_private, write_private
from peer.platform.files import replace_file
from soma_protocol import canonical, limits
from soma_protocol.errors import HomeError, HumanNeededError, RuleError
from soma_protocol.records import record
from soma_protocol.signing import Signer

if TYPE_CHECKING:
    from soma_protocol.file_encryption import DecryptionKey

_ARGON2 = {"iterations": 3, "lanes": 4, "memory_kib": 64 * 1024}
_ASSOCIATED_DATA = b"soma/steward-key/1"


KEY_FILE = "key"
NEXT_KEY_FILE = "key.next"
_BACKUP_MARKER_FILE = "backup"  # Names the public key that has been backed up.
_match_retired_key_file = re.compile(r"key\.([1-9][0-9]{0,3})\Z").match


@record
class KeychainSecret:
    """A random secret that encrypts a steward's key and is kept in the system's keychain.

    Attributes:
        entry: The name of its entry in the keychain.
        value: The secret.
        fallback: The secret encrypted with a passphrase, for use without the keychain.
    """

    entry: str
    value: bytes
    fallback: dict[str, Any] | None = None


KeySecret = KeychainSecret | bytes | None  # Bytes are a passphrase, and None means no encryption.


@record
class KeyProtection:
    """The ways to unlock a key file. With neither of them, it is not encrypted.

    Attributes:
        keychain_entry: The name of the keychain entry that unlocks it, or "".
        has_passphrase: Whether a passphrase unlocks it.
    """

    keychain_entry: str
    has_passphrase: bool

    @property
    def kind(self) -> Literal["keychain", "passphrase", "none"]:
        """The protection in everyday use."""
        if self.keychain_entry:
            return "keychain"
        return "passphrase" if self.has_passphrase else "none"

    def describe(self) -> str:
        """Return a phrase that completes "the key is"."""
        if self.keychain_entry:
            return "unlocked by the keychain" + (" or a passphrase" if self.has_passphrase else "")
        return "encrypted with a passphrase" if self.has_passphrase else "not encrypted"


def encode_secret(data: bytes) -> str:
    """Encode key material with the prefix by which the secret check recognises it."""
    return KEY_PREFIX + canonical.encode_base64(data)


class DeferredSigner(Signer):
    """A key that is loaded on first use, which saves a process that signs nothing 15 ms."""

    __slots__ = ("_load",)

    def __init__(self, key: str, load: Callable[[], Signer]) -> None:
        """Wrap a function that loads the private key whose public key is `key`."""
        self.key = key
        self.public = canonical.decode_base64(key, limits.key_bytes)
        self._load = load

    def __getattr__(self, name: str) -> Any:
        """Load the key and keep one of its fields. Python calls this only for unset ones."""
        if name not in Signer.__slots__:
            raise AttributeError(name)
        value = getattr(self._load(), name)
        setattr(self, name, value)
        return value


class RecoverySigner(Signer):
    """A peer's pending key that was generated after the theft of its current key (CARD-5)."""

    __slots__ = ()


def store_recovery_key(folder: str, seed: bytes) -> Signer:
    """Replace a peer's pending key with one that loads as a `RecoverySigner`."""
    fields = {"seed": encode_secret(seed), "recovery": True}
    write_private(os.path.join(folder, NEXT_KEY_FILE), canonical.encode(fields))
    return RecoverySigner(seed)


def store_key(folder: str, seed: bytes, name: str = KEY_FILE) -> Signer:
    """Write a private key to an unencrypted file, so that the peer can run unattended.

    Args:
        folder: The peer's directory.
        seed: The 32-byte Ed25519 seed.
        name: The name of the key file.
    """
    write_private(os.path.join(folder, name), canonical.encode({"seed": encode_secret(seed)}))
    return Signer(seed)


def load_key(folder: str, name: str = KEY_FILE) -> Signer:
    """Load an unencrypted signing key from a peer's directory.

    Raises:
        HomeError: The file is damaged, or other users can read it.
    """
    fields = _read_key_file(folder, name)
    seed = _decode_field(folder, fields, "seed", limits.seed_bytes)
    return RecoverySigner(seed) if fields.get("recovery") else Signer(seed)


def load_seed(folder: str, name: str = KEY_FILE) -> bytes:
    """Load the 32-byte Ed25519 seed from an unencrypted key file.

    Raises:
        HomeError: The file is damaged, or other users can read it.
    """
    fields = _read_key_file(folder, name)
    return _decode_field(folder, fields, "seed", limits.seed_bytes)


def load_next_key(folder: str) -> Signer | None:
    """Load the pending key of a key rotation, or return None if no rotation was requested."""
    try:
        return load_key(folder, NEXT_KEY_FILE) if has_next_key(folder) else None
    except HomeError:
        if has_next_key(folder):
            raise
        return None  # A concurrent tick has just completed the rotation.


def list_key_files(folder: str) -> list[str]:
    """Return the existing key file names: current, pending, then retired ones, newest first."""
    try:
        names = os.listdir(folder)
    except OSError as error:
        raise HomeError(
            f"cannot list {folder}: {error.strerror}", "check the disk and the directory's owner"
        ) from error
    retired_numbers = sorted(_parse_retired_numbers(names), reverse=True)
    candidates = [KEY_FILE, NEXT_KEY_FILE, *(f"{KEY_FILE}.{number}" for number in retired_numbers)]
    return [name for name in candidates if os.path.exists(os.path.join(folder, name))]


def list_public_keys(folder: str) -> list[str]:
    """Return the public keys of all readable key files: current, pending and retired."""
    public_keys = []
    for name in list_key_files(folder):
        with suppress(HomeError):
            public_keys.append(load_key(folder, name).key)
    return public_keys


def list_key_material(folder: str) -> list[bytes]:
    """Return the seed, or else the encrypted seed, in each readable key file."""
    material = []
    for name in list_key_files(folder):
        with suppress(HomeError):
            fields = _read_key_file(folder, name)
            field, tag_bytes = ("seed", 0) if "seed" in fields else ("encrypted", 16)
            material.append(_decode_field(folder, fields, field, limits.seed_bytes + tag_bytes))
    return material


def load_previous_key(folder: str) -> Signer | None:
    """Load the most recently retired key that is readable, or return None if there is none."""
    for name in list_key_files(folder):
        if name not in (KEY_FILE, NEXT_KEY_FILE):
            with suppress(HomeError):
                return load_key(folder, name)
    return None


def find_key(folder: str, key: str) -> Signer:
    """Load the current, pending or retired signing key whose public key is `key`.

    Raises:
        HomeError: No key file holds that key.
    """
    return Signer(_find_seed(folder, key))


def _find_seed(folder: str, key: str) -> bytes:
    for _ in range(2):  # Try twice, because a concurrent tick may be renaming the files.
        for name in list_key_files(folder):
            try:
                seed = load_seed(folder, name)
            except HomeError:
                if os.path.exists(os.path.join(folder, name)):
                    raise
                continue
            if Signer(seed).key == key:
                return seed
    raise HomeError(
        f"this peer's signing key is missing from {folder}", "restore the key from a backup"
    )


def complete_key_rotation(folder: str, key: str) -> None:
    """Make the pending key with public key `key` the current one, and retire the old key.

    Idempotent, even after a crash at any point. The caller must hold the tick lock.
    """
    current_seed = load_seed(folder)
    new_seed = _find_seed(folder, key)
    if current_seed != new_seed:
        numbers = _parse_retired_numbers(list_key_files(folder))
        if all(load_seed(folder, f"{KEY_FILE}.{number}") != current_seed for number in numbers):
            store_key(folder, current_seed, f"{KEY_FILE}.{max(numbers, default=0) + 1}")
        store_key(folder, new_seed)
    pending = load_next_key(folder)
    if pending is not None and pending.key == key:
        os.unlink(os.path.join(folder, NEXT_KEY_FILE))


def load_decryption_keys(folder: str) -> dict[str, DecryptionKey]:
    """Derive a decryption key from each readable key file, newest first, by public signing key."""
    from soma_protocol.file_encryption import derive_decryption_key

    decryption_keys = {}
    for name in list_key_files(folder):
        with suppress(HomeError):
            signer = load_key(folder, name)
            decryption_keys[signer.key] = derive_decryption_key(signer)
    return decryption_keys


def store_steward_key(
    folder: str, seed: bytes, secret: KeySecret, entropy: Entropy, name: str = KEY_FILE
) -> Signer:
    """Write a steward's private key to a file, and return its signer.

    Args:
        folder: The steward's directory.
        seed: The 32-byte Ed25519 seed.
        secret: The keychain secret or passphrase that encrypts it, or None for neither.
        entropy: The source of the salt and the nonce.
        name: The name of the key file.
    """
    if secret is None:
        return store_key(folder, seed, name)
    if isinstance(secret, KeychainSecret):
        fields = _encrypt(seed, secret.value, entropy) | {"keychain": secret.entry}
        if secret.fallback:
            fields["fallback"] = secret.fallback
    else:
        fields = _encrypt(seed, secret, entropy)
    write_private(os.path.join(folder, name), canonical.encode(fields))
    return Signer(seed)


def load_steward_seed(folder: str, secret: KeySecret, name: str = KEY_FILE) -> bytes:
    """Load the seed that `store_steward_key` wrote with the same arguments.

    Raises:
        HumanNeededError: The secret is wrong.
        HomeError: The file is damaged.
    """
    if secret is None:
        return load_seed(folder, name)
    passphrase = secret.value if isinstance(secret, KeychainSecret) else secret
    return _decrypt(folder, _read_key_file(folder, name), passphrase, limits.seed_bytes)


def read_protection(folder: str, name: str = KEY_FILE) -> KeyProtection:
    """Return how a key file is protected, without unlocking it.

    Raises:
        HomeError: The file is damaged, or other users can read it.
    """
    fields = _read_key_file(folder, name)
    entry = str(fields.get("keychain", ""))
    return KeyProtection(entry, ("fallback" if entry else "encrypted") in fields)


def is_key_encrypted(folder: str) -> bool:
    """Return whether the keychain or a passphrase protects the current key in `folder`."""
    return read_protection(folder).kind != "none"


def add_fallback(secret: KeychainSecret, passphrase: bytes, entropy: Entropy) -> KeychainSecret:
    """Return a keychain secret that `passphrase` can recover from the files that it encrypts."""
    return KeychainSecret(secret.entry, secret.value, _encrypt(secret.value, passphrase, entropy))


def load_keychain_secret(folder: str, name: str, read: Callable[[str], bytes]) -> KeychainSecret:
    """Return the secret of a key file, given a function that reads a keychain entry."""
    fields = _read_key_file(folder, name)
    return KeychainSecret(fields["keychain"], read(fields["keychain"]), fields.get("fallback"))


def recover_secret(folder: str, name: str, passphrase: bytes) -> KeySecret:
    """Return the secret of a key file, given its passphrase.

    Raises:
        HumanNeededError: The passphrase does not open the file's keychain secret.
    """
    fields = _read_key_file(folder, name)
    if "keychain" not in fields:
        return passphrase
    size = len(encode_secret(bytes(limits.seed_bytes)))
    value = _decrypt(folder, fields["fallback"], passphrase, size)
    return KeychainSecret(fields["keychain"], value, fields["fallback"])


def _encrypt(data: bytes, passphrase: bytes, entropy: Entropy) -> dict[str, Any]:
    from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

    salt = entropy.random_bytes(16)
    nonce = entropy.random_bytes(12)
    cipher = ChaCha20Poly1305(_derive_passphrase_key(passphrase, salt, **_ARGON2))
    return {
        **_ARGON2,
        "salt": canonical.encode_base64(salt),
        "nonce": canonical.encode_base64(nonce),
        "encrypted": encode_secret(cipher.encrypt(nonce, data, _ASSOCIATED_DATA)),
    }


def _decrypt(folder: str, fields: dict[str, Any], passphrase: bytes, size: int) -> bytes:
    from cryptography.exceptions import InvalidTag
    from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

    try:
        kdf_parameters = {name: int(fields[name]) for name in _ARGON2}
    except (KeyError, TypeError, ValueError) as error:
        raise _damaged_key_error(folder) from error
    if (
        kdf_parameters["memory_kib"] > 1024 * 1024
        or kdf_parameters["iterations"] > 100
        or kdf_parameters["lanes"] > 64
    ):
        raise _damaged_key_error(folder)
    key = _derive_passphrase_key(
        passphrase, _decode_field(folder, fields, "salt", 16), **kdf_parameters
    )
    encrypted = _decode_field(folder, fields, "encrypted", size + 16)
    try:
        return ChaCha20Poly1305(key).decrypt(
            _decode_field(folder, fields, "nonce", 12), encrypted, _ASSOCIATED_DATA
        )
    except InvalidTag as error:
        raise HumanNeededError(
            "wrong passphrase for the steward key",
            "try again, or use a different --passphrase-file",
        ) from error


def is_key_hidden(folder: str) -> bool:
    """Return whether this process cannot open the current key, as in a sandbox that denies it."""
    path = os.path.join(folder, KEY_FILE)
    return not (os.path.isfile(path) and os.access(path, os.R_OK))


def has_next_key(folder: str) -> bool:
    """Return whether `folder` holds the pending key of an unfinished key rotation."""
    return os.path.exists(os.path.join(folder, NEXT_KEY_FILE))


def record_backup(folder: str, key: str) -> None:
    """Record that the steward key with public key `key` has been backed up."""
    write_private(os.path.join(folder, _BACKUP_MARKER_FILE), key.encode())


def has_backup(folder: str, key: str) -> bool:
    """Return whether a backup of this steward key was recorded. Each new key needs its own."""
    path = os.path.join(folder, _BACKUP_MARKER_FILE)
    return os.path.exists(path) and read_private(path) == key.encode()


def discard_old_key_files(folder: str) -> None:
    """Replace the current key file with the pending one, and delete all retired ones."""
    for name in filter(_match_retired_key_file, list_key_files(folder)):
        os.unlink(os.path.join(folder, name))
    replace_file(os.path.join(folder, NEXT_KEY_FILE), os.path.join(folder, KEY_FILE))


def promote_next_key_file(folder: str) -> None:
    """Replace the current key file with the pending one, and keep the old file as retired.

    The files are moved without being decrypted. Idempotent, even after a crash at any point.
    """
    numbers = _parse_retired_numbers(list_key_files(folder))
    current = read_private(os.path.join(folder, KEY_FILE))
    if all(
        read_private(os.path.join(folder, f"{KEY_FILE}.{number}")) != current for number in numbers
    ):
        retired_name = f"{KEY_FILE}.{max(numbers, default=0) + 1}"
        write_private(os.path.join(folder, retired_name), current)
    replace_file(os.path.join(folder, NEXT_KEY_FILE), os.path.join(folder, KEY_FILE))


def _derive_passphrase_key(
    passphrase: bytes, salt: bytes, iterations: int, lanes: int, memory_kib: int
) -> bytes:
    from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

    kdf = Argon2id(salt=salt, length=32, iterations=iterations, lanes=lanes, memory_cost=memory_kib)
    return kdf.derive(passphrase)


def _read_key_file(folder: str, name: str) -> dict[str, Any]:
    try:
        fields = canonical.decode(read_private(os.path.join(folder, name)))
    except RuleError as error:
        raise _damaged_key_error(folder) from error
    if not isinstance(fields, dict):
        raise _damaged_key_error(folder)
    return fields


def _decode_field(folder: str, fields: dict[str, Any], name: str, size: int) -> bytes:
    try:
        return canonical.decode_base64(fields[name].removeprefix(KEY_PREFIX), size)
    except (AttributeError, KeyError, TypeError, RuleError) as error:
        raise _damaged_key_error(folder) from error


def _damaged_key_error(folder: str) -> HomeError:
    return HomeError(f"the key in {folder} is damaged", "restore the key from a backup")


def _parse_retired_numbers(names: list[str]) -> list[int]:
    return [int(match[1]) for match in map(_match_retired_key_file, names) if match]
