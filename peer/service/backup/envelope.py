"""Write and read the file of a backup, which `tar` and `age` can open too (BACKUP-2).

The file is a plain tar archive with two members. `key.age` is a new age identity, encrypted with
the passphrase. `data.tar.gz.age` is encrypted to that identity. Its public key is stored nowhere,
so only the passphrase's holder can make data that it opens. All other bytes follow from the
members' sizes, and are compared with them.

pyrage streams only to a key. It also gives scrypt as much memory as a second of work can fill,
such as 512 MiB, so the short `key.age` is written here, by https://age-encryption.org/v1.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import io
import os
import re
import tarfile
import zlib
from collections.abc import Iterable, Iterator
from typing import IO

import pyrage
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from peer.home.clock import Entropy
from soma_protocol.errors import HumanNeededError, SomaError

_KEY_MEMBER = "key.age"
_DATA_MEMBER = "data.tar.gz.age"
_SCRYPT_LOG_N = 17  # This takes 128 MiB, and is OWASP's recommendation.
_KEY_FILE_BYTES = 257  # The header, the nonce, and an identity with its line break and its tag.
_DATA_OFFSET = 3 * tarfile.BLOCKSIZE
_GZIP_WINDOW = 16 + zlib.MAX_WBITS


class DamagedBackupError(SomaError):
    """A file is no backup, or has changed since it was written."""

    def __init__(self, detail: str) -> None:
        super().__init__(
            f"the backup is damaged or altered ({detail}), so nothing was changed",
            "use another backup",
        )


def write_envelope(
    file: IO[bytes], chunks: Iterable[bytes], passphrase: str, entropy: Entropy
) -> None:
    """Compress and encrypt a stream into a new, seekable file.

    Args:
        file: The destination.
        chunks: The stream. An error that it raises is passed on.
        passphrase: The only secret that opens the file.
        entropy: The source of the salt and the keys of `key.age`.
    """
    identity = pyrage.x25519.Identity.generate()
    key_file = _encrypt_key(f"{identity}\n".encode(), passphrase, entropy)
    file.write(_build_start(key_file, 0))
    stream = _Stream(file, _compress(chunks))
    with stream:
        pyrage.encrypt_io(stream, stream, [identity.to_public()])
    data_bytes = file.tell() - _DATA_OFFSET
    file.write(_build_end(data_bytes))
    file.seek(0)
    file.write(_build_start(key_file, data_bytes))


def is_envelope(file: IO[bytes]) -> bool:
    """Return whether a file begins as a backup does."""
    file.seek(0)
    return file.read(tarfile.BLOCKSIZE) == _build_header(_KEY_MEMBER, _KEY_FILE_BYTES)


def identify_envelope(file: IO[bytes]) -> str:
    """Return a text that differs between any two backups."""
    file.seek(0)
    return hashlib.sha256(file.read(_DATA_OFFSET)).hexdigest()


def read_envelope(file: IO[bytes], passphrase: str, target: IO[bytes]) -> None:
    """Decrypt a backup to a compressed tar archive, which may be used only if this returns.

    Raises:
        HumanNeededError: The passphrase is wrong.
        DamagedBackupError: The file is not exactly as it was written.
        OSError: A file cannot be read or written.
    """
    key_file, data_bytes = _read_layout(file)
    try:
        key = pyrage.passphrase.decrypt(key_file, passphrase)
        identity = pyrage.x25519.Identity.from_str(key.decode(errors="replace").strip())
    except (pyrage.DecryptError, pyrage.IdentityError) as error:
        raise HumanNeededError(
            "the passphrase is wrong, or the backup's key is damaged; nothing was changed",
            "try again, or use another backup",
        ) from error
    file.seek(_DATA_OFFSET)
    step = 1 << 16
    chunks = (file.read(min(step, data_bytes - start)) for start in range(0, data_bytes, step))
    with _Stream(target, chunks) as stream:
        try:
            pyrage.decrypt_io(stream, stream, [identity])
        except (pyrage.DecryptError, OSError) as error:
            raise DamagedBackupError("its data fails authentication") from error


def _read_layout(file: IO[bytes]) -> tuple[bytes, int]:
    """Return `key.age` and the size of the data, after checking all bytes around them."""
    if not is_envelope(file):
        raise DamagedBackupError("it does not begin as a file of `peer backup` does")
    file.seek(0)
    start = file.read(_DATA_OFFSET)
    key_file = start[tarfile.BLOCKSIZE :][:_KEY_FILE_BYTES]
    try:
        data_bytes = tarfile.TarInfo.frombuf(start[-tarfile.BLOCKSIZE :], "ascii", "replace").size
    except tarfile.HeaderError as error:
        raise DamagedBackupError("a header is invalid") from error
    end = _build_end(data_bytes)
    if file.seek(0, os.SEEK_END) != _DATA_OFFSET + data_bytes + len(end):
        raise DamagedBackupError("its length is wrong")
    file.seek(-len(end), os.SEEK_END)
    if start != _build_start(key_file, data_bytes) or file.read() != end:
        raise DamagedBackupError("a header is invalid")
    # This number is used before it is authenticated, and a greater one takes gigabytes of memory.
    if not re.match(rb"[^\n]*\n-> scrypt \S+ %d\n" % _SCRYPT_LOG_N, key_file):
        raise DamagedBackupError("its key has another work factor")
    return key_file, data_bytes


def _build_header(name: str, size_bytes: int) -> bytes:
    member = tarfile.TarInfo(name)
    member.size, member.mode = size_bytes, 0o600
    return member.tobuf(tarfile.GNU_FORMAT)  # This has one block for any size.


def _build_start(key_file: bytes, data_bytes: int) -> bytes:
    key_member = _build_header(_KEY_MEMBER, len(key_file)) + key_file.ljust(
        tarfile.BLOCKSIZE, b"\0"
    )
    return key_member + _build_header(_DATA_MEMBER, data_bytes)


def _build_end(data_bytes: int) -> bytes:
    return bytes(-data_bytes % tarfile.BLOCKSIZE + 2 * tarfile.BLOCKSIZE)


def _compress(chunks: Iterable[bytes]) -> Iterator[bytes]:
    compressor = zlib.compressobj(wbits=_GZIP_WINDOW)
    yield from map(compressor.compress, chunks)
    yield compressor.flush()


def _encrypt_key(plaintext: bytes, passphrase: str, entropy: Entropy) -> bytes:
    """Return an age file with an scrypt recipient, for a plaintext of at most one chunk."""
    file_key, salt, nonce = (entropy.random_bytes(16) for _ in range(3))

    def derive(label: bytes, hkdf_salt: bytes) -> bytes:
        return HKDF(SHA256(), 32, hkdf_salt, label).derive(file_key)

    def encode(data: bytes) -> bytes:
        return base64.b64encode(data).rstrip(b"=")

    scrypt = Scrypt(b"age-encryption.org/v1/scrypt" + salt, 32, 1 << _SCRYPT_LOG_N, 8, 1)
    wrapping_key = scrypt.derive(passphrase.encode())
    wrapped = ChaCha20Poly1305(wrapping_key).encrypt(bytes(12), file_key, None)
    stanza = b"-> scrypt %s %d\n%s\n" % (encode(salt), _SCRYPT_LOG_N, encode(wrapped))
    header = b"age-encryption.org/v1\n" + stanza + b"---"
    mac = hmac.digest(derive(b"header", b""), header, "sha256")
    last_chunk_nonce = bytes(11) + b"\x01"
    payload = ChaCha20Poly1305(derive(b"payload", nonce)).encrypt(last_chunk_nonce, plaintext, None)
    return header + b" " + encode(mac) + b"\n" + nonce + payload


class _Stream:
    """The input and output of pyrage. As a context, it raises their own error instead of pyrage's.

    pyrage reduces an exception of a callback to a text, and ignores that of its last write.
    """

    def __init__(self, target: IO[bytes], chunks: Iterable[bytes]) -> None:
        self._target = target
        self._chunks = filter(None, chunks)
        self._pending = io.BytesIO()
        self._error: BaseException | None = None

    def __enter__(self) -> _Stream:
        return self

    def __exit__(self, *_: object) -> None:
        if self._error is not None:
            raise self._error from None

    def read(self, size: int) -> bytes:
        try:
            if data := self._pending.read(size):
                return data
            self._pending = io.BytesIO(next(self._chunks, b""))
            return self._pending.read(size)
        except BaseException as error:  # An interrupt must reach the command too.
            self._error = error
            raise

    def write(self, data: bytes) -> int:
        try:
            return self._target.write(data)
        except BaseException as error:  # pyrage would replace it, or ignore it.
            self._error = error
            raise

    def flush(self) -> None:
        """Leave flushing to the owner of the file."""
