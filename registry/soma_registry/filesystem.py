"""Low-level file operations below a shared folder, which never follow links.

A `PathResolver` returns a `DirectoryHandle` that `os` functions can use directly:
`os.stat(handle.prefix + name, dir_fd=handle.fd)`. If the system supports `dir_fd`, each component
is opened relative to its parent with O_NOFOLLOW, so a link cannot be swapped in (SHARE-2). On
Windows each component is checked first. A link created after that check is followed, but creating
links requires a privilege there.

Handles last for one operation only, because they go stale when a drive is remounted. The root
itself may be a link, since the user chose it. These functions raise OSError and never retry.
`translate_os_error` converts such errors uniformly (SHARE-15).
"""

from __future__ import annotations

import errno
import os
import stat
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from soma_protocol.errors import (
    MissingError,
    ShareDeniedError,
    ShareError,
    ShareFullError,
    ShareUnavailableError,
)
from soma_protocol.records import NamedTuple
from soma_registry.interface import (
    Rank,
    is_listed,
    make_oversized_error,
    make_special_file_error,
    select_names,
)
from soma_registry.platform import (
    DISK_FULL_ERRNOS,
    O_DIRECTORY,
    O_NOFOLLOW,
    O_PATH,
    SAFE_OPEN_FLAGS,
    SUPPORTS_EFFECTIVE_IDS,
    UNSUPPORTED_ERRNOS,
    is_folder,
    is_in_use,
    is_sharing_violation,
    open_directory,
    set_file_mode,
)

# With O_NOFOLLOW a link gives ELOOP, or ENOTDIR if a folder was expected. A socket gives ENXIO.
SPECIAL_FILE_ERRNOS = {errno.ENOTDIR, errno.EISDIR, errno.ELOOP, errno.ENXIO}
DENIED_ERRNOS = {errno.EACCES, errno.EPERM, errno.EROFS}


def translate_os_error(error: OSError, path: str) -> ShareError:
    """Convert an OSError on a shared-folder path ("" for the root) to the matching ShareError."""
    code = error.errno
    path = path or "the root"
    problem = error.strerror or str(error)
    if code == errno.ENOENT:
        return MissingError(
            problem, "the file may appear later, once it is written or synchronised", path=path
        )
    if code in SPECIAL_FILE_ERRNOS:
        return make_special_file_error(path, problem)
    if code in DISK_FULL_ERRNOS:
        return ShareFullError(
            problem, "free up space on the drive, and the next tick will retry", path=path
        )
    if code in DENIED_ERRNOS and not is_in_use(error):
        return ShareDeniedError(
            problem,
            "ask the folder's owner for access, or close the program that has it open",
            path=path,
        )
    return ShareUnavailableError(
        problem, "check the drive, and the next tick will retry", path=path
    )


@contextmanager
def translating_os_errors(path: str) -> Iterator[None]:
    """Convert any OSError in the `with` block to the matching ShareError for `path`."""
    try:
        yield
    except OSError as error:
        raise translate_os_error(error, path) from error


def may_be_in_use(error: OSError) -> bool:
    """Return whether a rename or delete may have failed because the file is open elsewhere.

    A Linux client of a Windows drive reports this as EBUSY, or as EACCES like a lack of permission.
    """
    return is_sharing_violation(error) or error.errno in (errno.EACCES, errno.EBUSY)


_CHUNK_BYTES = 1024 * 1024
_READ_FLAGS = os.O_RDONLY | SAFE_OPEN_FLAGS


class DirectoryHandle(NamedTuple):
    """An open directory: a descriptor with an empty prefix, or a path prefix ending in `/`."""

    fd: int | None
    prefix: str


def is_writable(directory: DirectoryHandle) -> bool:
    """Return whether this process may create, rename and delete entries in a directory."""
    return os.access(
        directory.prefix or ".",
        os.W_OK | os.X_OK,
        dir_fd=directory.fd,
        effective_ids=SUPPORTS_EFFECTIVE_IDS,
    )


def open_folder(directory: DirectoryHandle) -> int | None:
    """Open a directory for listing, syncing and chmod, or return None if the OS cannot."""
    if directory.fd is not None:
        return os.open(".", os.O_RDONLY | O_DIRECTORY, dir_fd=directory.fd)
    return open_directory(directory.prefix)


def read_file_at(directory: DirectoryHandle, name: str, path: str, bytes_max: int) -> bytes:
    """Read a whole regular file, rejecting any other file type (SHARE-5).

    Args:
        directory: The folder that contains the file.
        name: The file name.
        path: The path to show in error messages.
        bytes_max: The size above which OversizedError is raised.
    """
    fd = _open_regular(directory, name, path)
    try:
        size = os.fstat(fd).st_size
        if size > bytes_max:
            raise make_oversized_error(path, bytes_max)
        data = os.read(fd, size + 1)
        # Getting exactly the reported size means that this is the whole file.
        return data if len(data) == size else _read_rest(fd, data, path, bytes_max)
    finally:
        os.close(fd)


def read_range_at(
    directory: DirectoryHandle, name: str, path: str, offset: int, bytes_max: int
) -> bytes:
    """Read a byte range of a regular file (SHARE-5).

    Args:
        directory: The folder that contains the file.
        name: The file name.
        path: The path to show in error messages.
        offset: The position of the first byte.
        bytes_max: The maximum number of bytes to return.
    """
    fd = _open_regular(directory, name, path)
    try:
        os.lseek(fd, offset, os.SEEK_SET)
        chunks = list[bytes]()
        remaining = bytes_max
        while remaining and (chunk := os.read(fd, remaining)):
            chunks.append(chunk)
            remaining -= len(chunk)
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)
    finally:
        os.close(fd)


def _open_regular(directory: DirectoryHandle, name: str, path: str) -> int:
    link_status = os.lstat(directory.prefix + name) if directory.fd is None else None
    if link_status is not None and not stat.S_ISREG(link_status.st_mode):
        raise make_special_file_error(path, "not a regular file")
    fd = os.open(directory.prefix + name, _READ_FLAGS, dir_fd=directory.fd)
    try:
        status = os.fstat(fd)
        if not stat.S_ISREG(status.st_mode):
            raise make_special_file_error(path, "not a regular file")
        if link_status is not None and not os.path.samestat(link_status, status):
            raise OSError(errno.ESTALE, "the file was replaced while being opened")
    except BaseException:  # Close the descriptor on an interrupt too.
        os.close(fd)
        raise
    return fd


def _read_rest(fd: int, data: bytes, path: str, bytes_max: int) -> bytes:
    chunks = [data]
    size = len(data)
    while size <= bytes_max:
        chunk = os.read(fd, min(bytes_max + 1 - size, _CHUNK_BYTES))
        if not chunk:
            return b"".join(chunks)
        chunks.append(chunk)
        size += len(chunk)
    raise make_oversized_error(path, bytes_max)


def scan_names(directory: DirectoryHandle) -> Iterator[str]:
    """Yield every name in a directory, in arbitrary order."""
    fd = open_folder(directory) if directory.fd is not None else None
    try:
        with os.scandir(directory.prefix if fd is None else fd) as listing:
            for entry in listing:
                yield entry.name
    finally:
        if fd is not None:
            os.close(fd)


def list_visible_names(
    directory: DirectoryHandle, names_max: int, rank: Rank | None, on_progress: Callable[[], object]
) -> list[str]:
    """List a directory's safe, non-hidden names in sorted order (SHARE-3).

    Args:
        directory: The directory.
        names_max: The maximum number of names to return.
        rank: The sort key, or None to sort by name.
        on_progress: Called for every entry, including omitted ones.
    """
    return select_names(
        _report_progress(scan_names(directory), on_progress), names_max, rank, is_listed
    )


def _report_progress(names: Iterator[str], on_progress: Callable[[], object]) -> Iterator[str]:
    for name in names:
        on_progress()
        yield name


def add_folder_permissions(directory: DirectoryHandle, mode: int) -> None:
    """Add the permission bits in `mode` to a directory, keeping its other bits (LAYOUT-5)."""
    fd = open_folder(directory)
    if fd is None:
        return
    try:
        current_mode = stat.S_IMODE(os.fstat(fd).st_mode)
        if current_mode & mode != mode:
            # Another user owns the folder, or the drive has no modes.
            with suppress(PermissionError):
                set_file_mode(fd, current_mode | mode)
    finally:
        os.close(fd)


def make_world_readable(fd: int) -> None:
    """Set an open file's mode to 0644, if the drive supports modes (LAYOUT-5)."""
    try:
        if stat.S_IMODE(os.fstat(fd).st_mode) != 0o644:  # Only the change asks a file server.
            set_file_mode(fd, 0o644)
    except OSError as error:
        if error.errno not in UNSUPPORTED_ERRNOS | DENIED_ERRNOS:
            raise


_ROOT_FLAGS = os.O_RDONLY | O_PATH | O_DIRECTORY  # O_PATH needs only search permission.
_SUBDIRECTORY_FLAGS = _ROOT_FLAGS | O_NOFOLLOW
_MAX_LOOKUP_WAIT_S = 1.0


class SharedLookups:
    """Lets one thread look up a directory first, so that the others find it in the kernel's cache.

    The kernel would otherwise send a request for each of them.
    """

    def __init__(self) -> None:
        self._running: dict[tuple[str, ...], threading.Event] = {}

    @contextmanager
    def take_turn(self, names: tuple[str, ...]) -> Iterator[None]:
        """Enter the block at once, or after the thread that is in it for the same directory."""
        finished = threading.Event()
        first = self._running.setdefault(names, finished)
        if first is not finished:
            first.wait(_MAX_LOOKUP_WAIT_S)  # It may be stuck in a mount that was replaced.
        try:
            yield
        finally:
            if first is finished:
                del self._running[names]
                finished.set()


class PathResolver:
    """A context manager that opens directories below a root without following links."""

    def __init__(self, root: str, by_descriptor: bool, lookups: SharedLookups | None) -> None:
        self._root = root
        self._lookups = lookups
        self._by_descriptor = by_descriptor
        self._names: list[str] = []
        self._handles: list[DirectoryHandle] = []

    def __enter__(self) -> PathResolver:
        """Open the root, or raise a ShareError if it is missing or inaccessible (SHARE-15)."""
        try:
            if self._by_descriptor:
                self._handles.append(DirectoryHandle(os.open(self._root, _ROOT_FLAGS), ""))
            elif stat.S_ISDIR(os.stat(self._root).st_mode):
                self._handles.append(DirectoryHandle(None, self._root + "/"))
            else:
                raise NotADirectoryError(errno.ENOTDIR, "not a folder")
        except PermissionError as error:
            raise ShareDeniedError(
                f"{self._root}: {error.strerror}", "ask the drive's owner for access"
            ) from error
        except OSError as error:
            raise ShareUnavailableError(
                f"{self._root}: {error.strerror}",
                "check that the drive is mounted and the path is correct",
            ) from error
        return self

    def __exit__(self, *_: object) -> None:
        while self._handles:
            _close_handle(self._handles.pop())

    def get_ancestor(self, depth: int) -> DirectoryHandle:
        """Return the last resolved directory's ancestor at `depth` levels below the root."""
        return self._handles[depth]

    def resolve(self, names: list[str]) -> DirectoryHandle:
        """Open the directory with these path components, reusing parents that are already open.

        The handle is valid until the next call.

        Raises:
            OSError: A component is missing (ENOENT) or is not a real directory (ENOTDIR, ELOOP).
        """
        open_names = self._names
        handles = self._handles
        common = len(names)
        while open_names[:common] != names[:common]:  # This ends at 0, where both are empty.
            common -= 1
        while len(open_names) > common:
            open_names.pop()
            _close_handle(handles.pop())
        for name in names[common:]:
            if self._lookups is None:
                handles.append(_open_subdirectory(handles[-1], name))
            else:
                with self._lookups.take_turn((*open_names, name)):
                    handles.append(_open_subdirectory(handles[-1], name))
            open_names.append(name)
        return handles[-1]


def _open_subdirectory(directory: DirectoryHandle, name: str) -> DirectoryHandle:
    if directory.fd is not None:
        return DirectoryHandle(os.open(name, _SUBDIRECTORY_FLAGS, dir_fd=directory.fd), "")
    if not is_folder(os.lstat(directory.prefix + name)):
        raise NotADirectoryError(errno.ENOTDIR, "not a folder")
    return DirectoryHandle(None, f"{directory.prefix}{name}/")


def _close_handle(directory: DirectoryHandle) -> None:
    if directory.fd is not None:
        os.close(directory.fd)
