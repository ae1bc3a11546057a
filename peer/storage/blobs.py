"""The bytes of attachments in a home: one private file for each content, named by its SHA-256.

Rules: a file under a name of 64 digits has exactly these bytes, and is durable; what is only partly
here is called `<sha256>.<author>.part`, and is gone on with: who offers something else under that
hash spoils nobody else's. No content is ever held in memory as a whole.
Not here: what a file belongs to (`attachments`).
"""

from __future__ import annotations

import io
import os
from _thread import get_ident
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from hashlib import sha256
from typing import TYPE_CHECKING, NamedTuple, Protocol

from peer.storage.paths import make_private_folder, open_private, sync_folder, try_lock
from soma_protocol.errors import HomeError

if TYPE_CHECKING:
    from concurrent.futures import Future, ThreadPoolExecutor

BLOB_FOLDER = "blobs"
CHUNK_BYTES = 1024 * 1024
PARTIAL_SUFFIX = ".part"
TEMP_SUFFIX = ".new"
_MAX_QUEUED_CHUNKS = 2


class BlobInfo(NamedTuple):
    """What a file is known by: SHA-256, in lower-case hex, and bytes."""

    sha256: str
    size: int


class PartialBlob(Protocol):
    """A file that is being fetched; `size` bytes of it are here."""

    size: int

    def append(self, data: bytes) -> None:
        """The next bytes."""

    def finish(self) -> bool:
        """All is here: keep it under its name, or, where it is another content, drop it (False)."""

    def close(self) -> None:
        """Let go of it; what is here stays."""


class BlobStore(Protocol):
    """Contents of one identity. HomeError where the disk of the home fails."""

    def put(self, chunks: Iterable[bytes]) -> BlobInfo:
        """Keep a content, durably; what the parts raise comes through."""

    def read_chunks(self, name: str) -> Iterator[bytes]:
        """A content, from its beginning; HomeError where it is not here."""

    def get_size(self, name: str) -> int | None:
        """How many bytes a whole content has; None where it is not here."""

    def open_partial(self, name: str, author: str) -> PartialBlob:
        """Go on fetching a content from a bare name."""

    def list_sizes(self) -> dict[str, int]:
        """Bytes of everything here, by the name of its file, also of what is only partly here."""

    def delete(self, name: str) -> None:
        """Let go of a file; nothing to do where it is gone."""


class _BackgroundHasher:
    """SHA-256 of large parts beside the work with the disk, on another core where there is one."""

    def __init__(self) -> None:
        self._sha256 = sha256()
        self._pool: ThreadPoolExecutor | None = None
        self._pending: deque[Future[None]] = deque()

    def update(self, chunk: bytes) -> None:
        if len(chunk) < CHUNK_BYTES:
            self._wait(0)
            self._sha256.update(chunk)
            return
        if self._pool is None:
            from concurrent.futures import ThreadPoolExecutor

            self._pool = ThreadPoolExecutor(1)
        self._pending.append(self._pool.submit(self._sha256.update, chunk))
        self._wait(_MAX_QUEUED_CHUNKS)

    def hexdigest(self) -> str:
        self._wait(0)
        return self._sha256.hexdigest()

    def close(self) -> None:
        if self._pool is not None:
            self._pool.shutdown()

    def _wait(self, max_pending: int) -> None:
        while len(self._pending) > max_pending:
            self._pending.popleft().result()


class FolderBlobStore:
    """In a folder of the home, which is made when it is first needed."""

    def __init__(self, folder: str) -> None:
        self._folder = folder

    def put(self, chunks: Iterable[bytes]) -> BlobInfo:
        """See `Blobs.put`."""
        make_private_folder(self._folder)
        temporary = self._get_path(f"{os.getpid()}-{get_ident()}{TEMP_SUFFIX}")
        seen = _BackgroundHasher()
        size = 0
        try:
            with open(_open_for_writing(temporary, os.O_TRUNC), "wb", buffering=0) as file:
                for part in chunks:
                    _write_all(file.fileno(), part)
                    seen.update(part)
                    size += len(part)
                os.fsync(file.fileno())
            os.replace(temporary, self._get_path(seen.hexdigest()))
            sync_folder(self._folder)
        except OSError as error:
            raise self._wrap_error(error) from error
        finally:
            seen.close()
            with suppress(OSError):  # gone, or a later day's work; what went wrong is told above
                os.unlink(temporary)
        return BlobInfo(seen.hexdigest(), size)

    def read_chunks(self, name: str) -> Iterator[bytes]:
        """See `Blobs.parts`."""
        try:
            with open(self._get_path(name), "rb", buffering=0) as file:
                while part := file.read(CHUNK_BYTES):
                    yield part
        except OSError as error:
            raise self._wrap_error(error) from error

    def get_size(self, name: str) -> int | None:
        """See `Blobs.size`."""
        try:
            return os.stat(self._get_path(name)).st_size
        except OSError:
            return None

    def open_partial(self, name: str, author: str) -> PartialBlob:
        """See `Blobs.begin`."""
        make_private_folder(self._folder)
        return _PartialFile(self._folder, name, get_partial_name(name, author))

    def list_sizes(self) -> dict[str, int]:
        """See `Blobs.sizes`."""
        found = {}
        try:
            with os.scandir(self._folder) as listing:
                for entry in listing:
                    with suppress(FileNotFoundError):
                        found[entry.name] = entry.stat(follow_symlinks=False).st_size
        except FileNotFoundError:
            return {}
        except OSError as error:
            raise self._wrap_error(error) from error
        return found

    def delete(self, name: str) -> None:
        """See `Blobs.drop`."""
        try:
            os.unlink(self._get_path(name))
        except FileNotFoundError:
            return
        except OSError as error:
            raise self._wrap_error(error) from error

    def _get_path(self, name: str) -> str:
        return os.path.join(self._folder, name)

    def _wrap_error(self, error: OSError) -> HomeError:
        return wrap_disk_error(self._folder, error)


class _PartialFile:
    def __init__(self, folder: str, name: str, partial_name: str) -> None:
        self._folder = folder
        self._name = name
        self._path = os.path.join(folder, partial_name)
        self.size = 0
        self._hasher = _BackgroundHasher()
        try:
            self._file = self._open_locked()
            with open(self._path, "rb", buffering=0) as file:
                while part := file.read(CHUNK_BYTES):
                    self._hasher.update(part)
                    self.size += len(part)
        except OSError as error:
            raise wrap_disk_error(folder, error) from error

    def _open_locked(self) -> io.FileIO:
        """The file, which no other process goes on with meanwhile: both would append to it."""
        while True:
            file = io.FileIO(_open_for_writing(self._path, os.O_APPEND), "ab")
            if not try_lock(file.fileno()):
                file.close()
                raise HomeError(
                    f"another process fetches attachment {self._name[:8]}; try again in a moment"
                )
            with suppress(FileNotFoundError):  # the other one had just finished it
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
        good = self._hasher.hexdigest() == self._name
        try:
            with self._file:
                if good:
                    os.fsync(self._file.fileno())
                if os.name == "posix":  # while it is mine alone
                    self._commit_or_discard(good)
            if os.name != "posix":
                self._commit_or_discard(good)
        except OSError as error:
            raise wrap_disk_error(self._folder, error) from error
        return good

    def _commit_or_discard(self, is_intact: bool) -> None:
        if is_intact:
            os.replace(self._path, os.path.join(self._folder, self._name))
            sync_folder(self._folder)
        else:
            os.unlink(self._path)

    def close(self) -> None:
        self._hasher.close()
        self._file.close()


class MemoryBlobStore:
    """In memory, for tests and the simulator."""

    def __init__(self) -> None:
        self.files: dict[str, bytes] = {}

    def copy(self) -> MemoryBlobStore:
        """The same files in a home of their own."""
        other = MemoryBlobStore()
        other.files = self.files.copy()
        return other

    def put(self, chunks: Iterable[bytes]) -> BlobInfo:
        """See `Blobs.put`."""
        data = b"".join(chunks)
        name = sha256(data).hexdigest()
        self.files[name] = data
        return BlobInfo(name, len(data))

    def read_chunks(self, name: str) -> Iterator[bytes]:
        """See `Blobs.parts`."""
        if name not in self.files:
            raise HomeError(f"{name} is not in this home")
        yield self.files[name]

    def get_size(self, name: str) -> int | None:
        """See `Blobs.size`."""
        data = self.files.get(name)
        return None if data is None else len(data)

    def open_partial(self, name: str, author: str) -> PartialBlob:
        """See `Blobs.begin`."""
        return _PartialMemoryBlob(self.files, name, get_partial_name(name, author))

    def list_sizes(self) -> dict[str, int]:
        """See `Blobs.sizes`."""
        return {name: len(data) for name, data in self.files.items()}

    def delete(self, name: str) -> None:
        """See `Blobs.drop`."""
        self.files.pop(name, None)


class _PartialMemoryBlob:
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
        good = sha256(data).hexdigest() == self._name
        if good:
            self._files[self._name] = data
        return good

    def close(self) -> None:
        """Nothing is held."""


def get_partial_name(name: str, author: str) -> str:
    """What a content is called that is only partly here, from this author (a bare name)."""
    return f"{name}.{author}{PARTIAL_SUFFIX}"


def wrap_disk_error(folder: str, error: OSError) -> HomeError:
    """What a disk did, with the next step."""
    return HomeError(f"{folder}: {error.strerror}; make room or check its owner")


def _open_for_writing(path: str, flag: int) -> int:
    return open_private(path, os.O_WRONLY | flag | getattr(os, "O_BINARY", 0))


def _write_all(descriptor: int, data: bytes) -> None:
    rest = memoryview(data)
    while rest:
        rest = rest[os.write(descriptor, rest) :]
    if len(data) >= CHUNK_BYTES and hasattr(os, "posix_fadvise"):
        # Begin to write it to the disk now, while more is read and hashed: the sync at the end then
        # has little left to do. It is a hint, and what it says of reading is of no matter here.
        end = os.lseek(descriptor, 0, os.SEEK_CUR)
        os.posix_fadvise(descriptor, end - len(data), len(data), os.POSIX_FADV_DONTNEED)
