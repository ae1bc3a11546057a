"""The layer that encrypts files on their way to any backend (CRYPT-4).

The path selects the key (`layout.is_public` and `layout.parse_direct_path`). Callers see plaintext
and plaintext sizes. Without a key nothing is written, and a file that does not decrypt is never
returned. Public paths and listings of names use no key, so they also work in other threads.

`soma_protocol.file_encryption` is imported on first use, because hooks must start quickly.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Protocol

from soma_protocol.errors import (
    INVALID_FILE_ERRORS,
    MissingError,
    MissingKeyError,
    OversizedError,
    RuleError,
    ShareError,
    UndecryptableError,
    UnknownKeyError,
)
from soma_registry import layout
from soma_registry.batch import Batching, get_batching
from soma_registry.interface import Entry, Rank, Share, make_oversized_error, read_sequentially

if TYPE_CHECKING:
    from soma_protocol.file_encryption import FileKey

MAX_RANGE_FILE_BYTES = 64 * 1024 * 1024  # A private file is decrypted whole, even for a range.


class KeySource(Protocol):
    """The keys with which one member reads and writes a cluster's files."""

    def is_encrypted(self) -> bool:
        """Return whether the network encrypts its files."""
        ...

    def build_context(self, path: str) -> bytes:
        """Return the bytes that bind a file to its network, cluster and path."""
        ...

    def select_key(self, route: layout.Route | None) -> FileKey | None:
        """Return the key for writing a direct file, or the cluster's if `route` is None."""
        ...

    def find_key(self, key_id: bytes) -> FileKey | None:
        """Return the key that a file's header names, if this member has it."""
        ...


class EncryptedShare:
    """A `Share` wrapper that encrypts private files, unless the network is unencrypted."""

    def __init__(self, inner: Share, keys: KeySource) -> None:
        self._inner = inner
        self._keys = keys

    @property
    def batching(self) -> Batching:
        """The backend's snapshots and batches."""
        return get_batching(self._inner)

    def can_write(self, path: str) -> bool:
        """Return whether the key for a path is available, or none is needed."""
        return (
            not self._is_private(path)
            or self._keys.select_key(layout.parse_direct_path(path)) is not None
        )

    def require_key(self, path: str) -> None:
        """Raise the MissingKeyError that writing to a path would raise, if any."""
        if not self.can_write(path):
            raise _make_missing_key_error(path)

    def is_current(self, path: str, data: bytes) -> bool:
        """Return whether a file has this content, under the key that `write` would use now.

        Raises:
            ShareError: The drive failed, or there is no such key.
        """
        expected = self.encode(path, data)
        try:
            return self._inner.read(path, len(expected)) == expected
        except (MissingError, *INVALID_FILE_ERRORS):
            return False

    def encode(self, path: str, data: bytes) -> bytes:
        """Return the bytes that the backend stores for a file, or raise MissingKeyError."""
        if not self._is_private(path):
            return data
        from soma_protocol.file_encryption import encrypt_file

        key = self._keys.select_key(layout.parse_direct_path(path))
        if key is None:
            raise _make_missing_key_error(path)
        return encrypt_file(key, self._keys.build_context(path), data)

    def decode(self, path: str, data: bytes) -> bytes:
        """Return the content of a file, given the bytes that the backend stores.

        Raises:
            UnknownKeyError: The file names a key that this member does not have.
            UndecryptableError: The file is damaged, was moved, or is not encrypted.
        """
        if not self._is_private(path):
            return data
        from soma_protocol.file_encryption import decrypt_file, read_key_id

        try:
            key_id = read_key_id(data)
            if len(key_id) != _get_id_bytes(path):
                raise UndecryptableError("encrypted with the wrong kind of key", path, data)
            key = self._keys.find_key(key_id)
            if key is None:
                raise UnknownKeyError("encrypted with a key that this peer lacks", path, data)
            return decrypt_file(key, self._keys.build_context(path), data)
        except RuleError as error:
            raise UndecryptableError(error.reason, path, data) from error

    def _is_private(self, path: str) -> bool:
        return not layout.is_public(path) and self._keys.is_encrypted()

    def read(self, path: str, bytes_max: int) -> bytes:
        """Read and decrypt a file. The limit applies to the plaintext; see `Share.read`."""
        if not self._is_private(path):
            return self._inner.read(path, bytes_max)
        from soma_protocol.file_encryption import encrypted_size

        try:
            data = self._inner.read(path, encrypted_size(bytes_max, _get_id_bytes(path)))
        except OversizedError as error:
            raise make_oversized_error(path, bytes_max) from error
        return self.decode(path, data)

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        """Read and decrypt several files; see `Share.read_many`."""
        if any(map(self._is_private, paths)):
            return read_sequentially(self.read, paths, bytes_max, known)
        return self._inner.read_many(paths, bytes_max, known)

    def read_range(self, path: str, offset: int, bytes_max: int) -> bytes:
        """Read a byte range of a file's plaintext; see `Share.read_range`."""
        if self._is_private(path):
            return self.read(path, MAX_RANGE_FILE_BYTES)[offset : offset + bytes_max]
        return self._inner.read_range(path, offset, bytes_max)

    def list_entries(self, folder: str, names_max: int, rank: Rank | None = None) -> list[Entry]:
        """List a folder with the sizes of the plaintexts; see `Share.list_entries`."""
        entries = self._inner.list_entries(folder, names_max, rank)
        prefix = f"{folder}/" if folder else ""
        private = [
            (index, name, size)
            for index, (name, size) in enumerate(entries)
            if size is not None and not layout.is_public(prefix + name)
        ]
        if private and self._keys.is_encrypted():
            from soma_protocol.file_encryption import plaintext_size

            id_bytes = _get_id_bytes(prefix + private[0][1])  # The folder decides the kind of key.
            entries = list(entries)
            for index, name, size in private:
                entries[index] = Entry(name, plaintext_size(size, id_bytes))
        return entries

    def list_names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        """List the names in a folder; see `Share.list_names`."""
        return self._inner.list_names(folder, names_max, rank)

    def write(self, path: str, data: bytes) -> None:
        """Encrypt and write a file, or raise MissingKeyError; see `Share.write`."""
        self._inner.write(path, self.encode(path, data))

    def write_chunks(self, path: str, parts: Iterable[bytes]) -> None:
        """Write a file from chunks. A private file must fit in memory, to derive its salt."""
        if self._is_private(path):
            self.write(path, b"".join(parts))
        else:
            self._inner.write_chunks(path, parts)

    def remove(self, path: str) -> None:
        """Remove a file or folder; see `Share.remove`."""
        self._inner.remove(path)

    def remove_many(self, folder: str, names: Sequence[str]) -> int:
        """Remove several entries of a folder; see `Share.remove_many`."""
        return self._inner.remove_many(folder, names)

    def make_folder(self, path: str, shared: bool = False) -> None:
        """Create a folder; see `Share.make_folder`."""
        self._inner.make_folder(path, shared)


def _get_id_bytes(path: str) -> int:
    """Return the length of the key id in a private file."""
    from soma_protocol.file_encryption import CLUSTER_ID_BYTES, PAIRWISE_ID_BYTES

    return CLUSTER_ID_BYTES if layout.parse_direct_path(path) is None else PAIRWISE_ID_BYTES


def _make_missing_key_error(path: str) -> MissingKeyError:
    route = layout.parse_direct_path(path)
    if route is None:
        return MissingKeyError(
            "this peer has no current cluster key", "see `peer status attention`"
        )
    return MissingKeyError(
        f"the roster has no valid encryption key for {route.reader}",
        f"ask a steward to run `peer member admit {route.reader}`",
    )
