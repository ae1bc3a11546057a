"""Content-addressed storage for attachments: one private file per SHA-256.

A file whose name is a 64-digit hash is durable and has exactly that content. A partial download is
called `<sha256>.<author>.part` and can be resumed; the author's name in it keeps one peer from
corrupting another's download of the same hash. No file is ever loaded into memory whole.

`peer.home.storage.mail.attachments` records which items reference the files.
"""

from __future__ import annotations

import io
import os
from _thread import get_ident
from collections.abc import Iterable, Iterator
from contextlib import suppress
from hashlib import sha256
from typing import Protocol

from peer.home.storage.paths import make_private_folder, open_private
from peer.platform.files import (
    CAN_RENAME_OPEN_FILES,
    replace_file,
    start_writeback,
    sync_file,
    sync_folder,
)
from peer.platform.locks import try_lock
from soma_protocol.errors import HomeError
from soma_protocol.records import NamedTuple

BLOB_FOLDER = "blobs"
CHUNK_BYTES = 1024 * 1024
PARTIAL_SUFFIX = ".part"
TEMP_SUFFIX = ".new"


class BlobInfo(NamedTuple):
    """The identity of a stored file: its SHA-256 in lower-case hex and its size in bytes."""

    sha256: str
    size: int


class PartialBlob(Protocol):
    """A resumable download, of which `size` bytes have been stored so far."""

    size: int

    def append(self, data: bytes) -> None:
        """Append the next chunk of the download."""

    def finish(self) -> bool:
        """Keep the file if its hash matches, delete it if not, and return whether it was kept."""

    def close(self) -> None:
        """Release the file, keeping the bytes so far for a later resume."""


class BlobStore(Protocol):
    """Content-addressed file storage for one identity. Disk failures raise `HomeError`."""

    def put(self, chunks: Iterable[bytes]) -> BlobInfo:
        """Store a file durably and return its hash and size. Errors from `chunks` propagate."""

    def read_chunks(self, name: str) -> Iterator[bytes]:
        """Yield the content of the file with this hash, or raise `HomeError` if it is missing."""

    def get_size(self, name: str) -> int | None:
        """Return the size in bytes of the complete file with this hash, or None."""

    def open_partial(self, name: str, author: str) -> PartialBlob:
        """Start or resume downloading the file with hash `name` from the peer named `author`."""

    def list_sizes(self) -> dict[str, int]:
        """Return the sizes in bytes of all files, including partial ones, by file name."""

    def delete(self, name: str) -> None:
        """Delete a stored file if it exists."""


class FolderBlobStore:
    """A `BlobStore` in a directory of the home, which is created on first use."""

    def __init__(self, folder: str) -> None:
        self._folder = folder

    def put(self, chunks: Iterable[bytes]) -> BlobInfo:
        """Store a file durably and return its hash and size."""
        make_private_folder(self._folder)
        temporary = self._get_path(f"{os.getpid()}-{get_ident()}{TEMP_SUFFIX}")
        hasher = sha256()
        size = 0
        try:
            with open(open_private(temporary, os.O_WRONLY | os.O_TRUNC), "wb", buffering=0) as file:
                for chunk in chunks:
                    _write_all(file.fileno(), chunk)
                    hasher.update(chunk)
                    size += len(chunk)
                sync_file(file.fileno())
            replace_file(temporary, self._get_path(hasher.hexdigest()))
            sync_folder(self._folder)
        except OSError as error:
            raise wrap_disk_error(self._folder, error) from error
        finally:
            with suppress(OSError):  # It was renamed, or a later cleanup will remove it.
                os.unlink(temporary)
        return BlobInfo(hasher.hexdigest(), size)

    def read_chunks(self, name: str) -> Iterator[bytes]:
        """Yield the content of the file with this hash."""
        try:
            with open(self._get_path(name), "rb", buffering=0) as file:
                while chunk := file.read(CHUNK_BYTES):
                    yield chunk
        except OSError as error:
            raise wrap_disk_error(self._folder, error) from error

    def get_size(self, name: str) -> int | None:
        """Return the size in bytes of the file with this hash, or None if it is missing."""
        try:
            return os.stat(self._get_path(name)).st_size
        except OSError:
            return None

    def open_partial(self, name: str, author: str) -> PartialBlob:
        """Start or resume downloading a file from one author."""
        make_private_folder(self._folder)
        return _PartialFile(self._folder, name, get_partial_name(name, author))

    def list_sizes(self) -> dict[str, int]:
        """Return the sizes in bytes of all files, including partial ones, by file name."""
        sizes = {}
        try:
            with os.scandir(self._folder) as listing:
                for entry in listing:
                    with suppress(FileNotFoundError):
                        sizes[entry.name] = entry.stat(follow_symlinks=False).st_size
        except FileNotFoundError:
            return {}
        except OSError as error:
            raise wrap_disk_error(self._folder, error) from error
        return sizes

    def delete(self, name: str) -> None:
        """Delete a stored file if it exists."""
        try:
            os.unlink(self._get_path(name))
        except FileNotFoundError:
            return
        except OSError as error:
            raise wrap_disk_error(self._folder, error) from error

    def _get_path(self, name: str) -> str:
        # The rows of a moved agent come from another machine, so a name could be a path.
        return os.path.join(self._folder, os.path.basename(name))


class _PartialFile:
    """A `PartialBlob` on disk, locked against other processes."""

    def __init__(self, folder: str, name: str, partial_name: str) -> None:
        self._folder = folder
        self._name = name
        self._path = os.path.join(folder, partial_name)
        self.size = 0
        self._hasher = sha256()
        try:
            self._file = self._open_locked()
            with open(self._path, "rb", buffering=0) as file:
                while chunk := file.read(CHUNK_BYTES):
                    self._hasher.update(chunk)
                    self.size += len(chunk)
        except OSError as error:
            raise wrap_disk_error(folder, error) from error

    def _open_locked(self) -> io.FileIO:
        """Open and lock the file, so that two processes never append to it."""
        while True:
            file = io.FileIO(open_private(self._path, os.O_WRONLY | os.O_APPEND), "ab")
            if not try_lock(file.fileno()):
                file.close()
                raise HomeError(
                    f"another process is downloading attachment {self._name[:8]}; try again in a "
                    "moment"
                )
            # Another process may just have finished and renamed it.
            with suppress(FileNotFoundError):
                if os.path.samestat(os.fstat(file.fileno()), os.stat(self._path)):
                    return file
            file.close()

    def append(self, data: bytes) -> None:
        try:
            _write_all(self._file.fileno(), data)
        except OSError as error:
            raise wrap_disk_error(self._folder, error) from error
        self._hasher.update(data)
        self.size += len(data)

    def finish(self) -> bool:
        is_intact = self._hasher.hexdigest() == self._name
        try:
            with self._file:
                if is_intact:
                    sync_file(self._file.fileno())
                # Rename while holding the lock, which Windows does not allow.
                if CAN_RENAME_OPEN_FILES:
                    self._commit_or_discard(is_intact)
            if not CAN_RENAME_OPEN_FILES:
                self._commit_or_discard(is_intact)
        except OSError as error:
            raise wrap_disk_error(self._folder, error) from error
        return is_intact

    def _commit_or_discard(self, is_intact: bool) -> None:
        if is_intact:
            replace_file(self._path, os.path.join(self._folder, self._name))
            sync_folder(self._folder)
        else:
            os.unlink(self._path)

    def close(self) -> None:
        self._file.close()


class MemoryBlobStore:
    """An in-memory `BlobStore`, for a peer without a directory, as in `peer simulate`."""

    def __init__(self) -> None:
        self.files: dict[str, bytes] = {}

    def put(self, chunks: Iterable[bytes]) -> BlobInfo:
        """Store a file and return its hash and size."""
        data = b"".join(chunks)
        name = sha256(data).hexdigest()
        self.files[name] = data
        return BlobInfo(name, len(data))

    def read_chunks(self, name: str) -> Iterator[bytes]:
        """Yield the content of the file with this hash."""
        if name not in self.files:
            raise HomeError(f"attachment {name} is not in this home")
        yield self.files[name]

    def get_size(self, name: str) -> int | None:
        """Return the size in bytes of the file with this hash, or None if it is missing."""
        data = self.files.get(name)
        return None if data is None else len(data)

    def open_partial(self, name: str, author: str) -> PartialBlob:
        """Start or resume downloading a file from one author."""
        return _PartialMemoryBlob(self.files, name, get_partial_name(name, author))

    def list_sizes(self) -> dict[str, int]:
        """Return the sizes in bytes of all files, including partial ones, by file name."""
        return {name: len(data) for name, data in self.files.items()}

    def delete(self, name: str) -> None:
        """Delete a stored file if it exists."""
        self.files.pop(name, None)


class _PartialMemoryBlob:
    """A `PartialBlob` in a `MemoryBlobStore`."""

    def __init__(self, files: dict[str, bytes], name: str, partial_name: str) -> None:
        self._files = files
        self._name = name
        self._partial_name = partial_name
        self.size = len(files.setdefault(partial_name, b""))

    def append(self, data: bytes) -> None:
        self._files[self._partial_name] += data
        self.size += len(data)

    def finish(self) -> bool:
        data = self._files.pop(self._partial_name)
        is_intact = sha256(data).hexdigest() == self._name
        if is_intact:
            self._files[self._name] = data
        return is_intact

    def close(self) -> None:
        """Do nothing, since no resource is held."""


def get_partial_name(name: str, author: str) -> str:
    """Return the file name for a partial download of hash `name` from the peer `author`."""
    return f"{name}.{author}{PARTIAL_SUFFIX}"


def wrap_disk_error(folder: str, error: OSError) -> HomeError:
    """Convert an OS error in the attachment folder to a `HomeError` that suggests a fix."""
    return HomeError(f"{folder}: {error.strerror}; free up disk space or check the folder's owner")


def _write_all(descriptor: int, data: bytes) -> None:
    remaining = memoryview(data)
    while remaining:
        remaining = remaining[os.write(descriptor, remaining) :]
    start_writeback(descriptor, len(data))  # The final flush then has little to do.
