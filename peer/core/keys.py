"""Keys at rest: an agent's key is a private file, a steward's may be encrypted with a passphrase.

    key         the key that an agent signs with
    key.next    the one that it asked to change to, until a steward admits it
    key.1 …     those that it signed with before, the oldest first: what was encrypted for them
    opens

A steward's envelope derives its key with Argon2id (RFC 9106; t = 3, 64 MiB, 4 lanes) and encrypts
the seed with ChaCha20-Poly1305; PKCS #8 encryption as libraries offer it derives with far less
work. Not here: what keys may sign.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from peer.core.clock import Entropy
from peer.storage.paths import read_private, write_private
from soma_protocol import canonical, limits
from soma_protocol.errors import HomeError, HumanNeededError, RuleError
from soma_protocol.signing import Signer

if TYPE_CHECKING:
    from soma_protocol.encryption import DecryptionKey

_ARGON2 = {"iterations": 3, "lanes": 4, "memory_kib": 64 * 1024}
_ASSOCIATED_DATA = b"soma/steward-key/1"


KEY_FILE = "key"
NEXT_KEY_FILE = "key.next"
_BACKUP_MARKER_FILE = "backup"  # of which key there is one
_match_retired_key_file = re.compile(r"key\.([1-9][0-9]{0,3})\Z").match


def store_key(folder: str, seed: bytes, name: str = KEY_FILE) -> Signer:
    """Keep a seed (32 bytes) as an agent's key: unprotected, it works while nobody is there."""
    write_private(
        os.path.join(folder, name), canonical.encode({"seed": canonical.encode_base64(seed)})
    )
    return Signer(seed)


def load_key(folder: str, name: str = KEY_FILE) -> Signer:
    """The agent's key of `folder`; HomeError where it is damaged or others can read it."""
    return Signer(load_seed(folder, name))


def load_seed(folder: str, name: str = KEY_FILE) -> bytes:
    """The 32 bytes that an agent's key is made of; HomeError as in `load_key`."""
    value = _read_key_file(folder, name)
    return _decode_field(folder, value, "seed", limits.seed_bytes)


def load_next_key(folder: str) -> Signer | None:
    """The key that an agent asked to change to, if it did."""
    try:
        return (
            load_key(folder, NEXT_KEY_FILE)
            if os.path.exists(os.path.join(folder, NEXT_KEY_FILE))
            else None
        )
    except HomeError:
        if os.path.exists(os.path.join(folder, NEXT_KEY_FILE)):
            raise
        return None  # a tick has just put it in the place of the other


def list_key_files(folder: str) -> list[str]:
    """The names of all key files of an agent: the present one, the next one, the newest first."""
    try:
        names = os.listdir(folder)
    except OSError as error:
        raise HomeError(f"{folder}: {error.strerror}; check its disk and its owner") from error
    former = sorted((int(m[1]) for m in map(_match_retired_key_file, names) if m), reverse=True)
    found = [KEY_FILE, NEXT_KEY_FILE, *(f"{KEY_FILE}.{number}" for number in former)]
    return [name for name in found if os.path.exists(os.path.join(folder, name))]


def list_public_keys(folder: str) -> list[str]:
    """The public keys of all key files that can be read."""
    found = []
    for name in list_key_files(folder):
        with suppress(HomeError):
            found.append(load_key(folder, name).key)
    return found


def load_previous_key(folder: str) -> Signer | None:
    """The key that an agent had before its present one, if that can be read."""
    for name in list_key_files(folder):
        if name not in (KEY_FILE, NEXT_KEY_FILE):
            with suppress(HomeError):
                return load_key(folder, name)
    return None


def find_key(folder: str, key: str) -> Signer:
    """The one of an agent's keys that is `key`; HomeError where it is not there."""
    return Signer(_find_seed(folder, key))


def _find_seed(folder: str, key: str) -> bytes:
    for _ in range(2):  # a tick may be moving them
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
        f"the key that this peer changed to is gone from {folder}; restore it from a backup"
    )


def complete_key_rotation(folder: str, key: str) -> None:
    """`key`, which lies there as the next one, becomes the present one, which is kept.

    Again is harmless, after a death at any point, too. Whoever calls has the lock.
    """
    present = load_seed(folder)
    new = _find_seed(folder, key)
    if present != new:
        numbers = [int(m[1]) for m in map(_match_retired_key_file, list_key_files(folder)) if m]
        if all(load_seed(folder, f"{KEY_FILE}.{number}") != present for number in numbers):
            store_key(folder, present, f"{KEY_FILE}.{max(numbers, default=0) + 1}")
        store_key(folder, new)
    asked = load_next_key(folder)
    if asked is not None and asked.key == key:
        os.unlink(os.path.join(folder, NEXT_KEY_FILE))


def load_decryption_keys(folder: str) -> list[DecryptionKey]:
    """The keys with which the agent of `folder` opens what was encrypted for it, newest first.

    A key that cannot be read opens nothing, and hinders no other one.
    """
    from soma_protocol.encryption import derive_decryption_key

    found = []
    for name in list_key_files(folder):
        with suppress(HomeError):
            found.append(derive_decryption_key(load_key(folder, name)))
    return found


def store_encrypted_key(
    folder: str, seed: bytes, passphrase: bytes, entropy: Entropy, name: str = KEY_FILE
) -> Signer:
    """Keep a seed so that only the passphrase opens it."""
    salt = entropy.random_bytes(16)
    nonce = entropy.random_bytes(12)
    from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

    encrypted = ChaCha20Poly1305(_derive_passphrase_key(passphrase, salt, **_ARGON2)).encrypt(
        nonce, seed, _ASSOCIATED_DATA
    )
    value = _ARGON2 | {
        "salt": canonical.encode_base64(salt),
        "nonce": canonical.encode_base64(nonce),
        "encrypted": canonical.encode_base64(encrypted),
    }
    write_private(os.path.join(folder, name), canonical.encode(value))
    return Signer(seed)


def is_key_encrypted(folder: str) -> bool:
    """Whether the key of `folder` wants a passphrase."""
    return "encrypted" in _read_key_file(folder, KEY_FILE)


def load_encrypted_key(folder: str, passphrase: bytes, name: str = KEY_FILE) -> Signer:
    """A steward's key; HumanNeededError where the passphrase is wrong."""
    from cryptography.exceptions import InvalidTag
    from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

    value = _read_key_file(folder, name)
    try:
        work = {name: int(value[name]) for name in _ARGON2}
    except (KeyError, TypeError, ValueError) as error:
        raise _damaged_key_error(folder) from error
    if work["memory_kib"] > 1024 * 1024 or work["iterations"] > 100 or work["lanes"] > 64:
        raise _damaged_key_error(folder)
    key = _derive_passphrase_key(passphrase, _decode_field(folder, value, "salt", 16), **work)
    encrypted = _decode_field(folder, value, "encrypted", limits.seed_bytes + 16)
    try:
        seed = ChaCha20Poly1305(key).decrypt(
            _decode_field(folder, value, "nonce", 12), encrypted, _ASSOCIATED_DATA
        )
    except InvalidTag as error:
        raise HumanNeededError(
            "wrong passphrase for the steward key; try again, or name another --passphrase-file"
        ) from error
    return Signer(seed)


def has_next_key(folder: str) -> bool:
    """Whether a key lies there that its owner asked to change to."""
    return os.path.exists(os.path.join(folder, NEXT_KEY_FILE))


def record_backup(folder: str, key: str) -> None:
    """Remember that there is a backup of a steward's key."""
    write_private(os.path.join(folder, _BACKUP_MARKER_FILE), key.encode())


def has_backup(folder: str, key: str) -> bool:
    """Whether somebody made a backup of this key, or said so; the next key needs another one."""
    path = os.path.join(folder, _BACKUP_MARKER_FILE)
    return os.path.exists(path) and read_private(path) == key.encode()


def promote_next_key_file(folder: str) -> None:
    """The next key becomes the present one as it is, encrypted or not; the present one is kept.

    Again is harmless, after a death at any point, too.
    """
    numbers = [int(m[1]) for m in map(_match_retired_key_file, list_key_files(folder)) if m]
    present = read_private(os.path.join(folder, KEY_FILE))
    if all(read_private(os.path.join(folder, f"{KEY_FILE}.{n}")) != present for n in numbers):
        former = f"{KEY_FILE}.{max(numbers, default=0) + 1}"
        write_private(os.path.join(folder, former), present)
    os.replace(os.path.join(folder, NEXT_KEY_FILE), os.path.join(folder, KEY_FILE))


def _derive_passphrase_key(
    passphrase: bytes, salt: bytes, iterations: int, lanes: int, memory_kib: int
) -> bytes:
    from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

    kdf = Argon2id(salt=salt, length=32, iterations=iterations, lanes=lanes, memory_cost=memory_kib)
    return kdf.derive(passphrase)


def _read_key_file(folder: str, name: str) -> dict[str, Any]:
    try:
        value = canonical.decode(read_private(os.path.join(folder, name)))
    except RuleError as error:
        raise _damaged_key_error(folder) from error
    if not isinstance(value, dict):
        raise _damaged_key_error(folder)
    return value


def _decode_field(folder: str, fields: dict[str, Any], name: str, size: int) -> bytes:
    try:
        return canonical.decode_base64(fields[name], size)
    except (KeyError, TypeError, RuleError) as error:
        raise _damaged_key_error(folder) from error


def _damaged_key_error(folder: str) -> HomeError:
    return HomeError(f"the key in {folder} is damaged; restore it from a backup")
