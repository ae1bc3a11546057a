"""The file system below a shared folder: the way down, what is done there, and what went wrong.

A `Walk` follows no link. The functions of `os` take its `Spot` as it is:
`os.stat(spot.prefix + name, dir_fd=spot.fd)`. It is a descriptor without a prefix where the system
has `dir_fd`, else a prefix without a descriptor. Then every step is opened relative to the one
before with O_NOFOLLOW, so nobody can slip a link in between (SHARE-2). Where it has not (Windows)
every step is looked at first; a link made in between is followed, and the system asks for a
privilege to make one.

Handles live as long as the walk: one operation, never longer (they go stale when a drive returns).
The root itself may be reached through links: that was the user's choice. A `Walk` and what is done
at a `Spot` may raise OSError; `explained` makes it an error of protocol/soma_protocol/errors.py, for every
operation in the same way (SHARE-15, SHARE-16, SHARE-18), which says what is wrong and what happens
or is to be done next. Nothing here is tried again.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from soma_protocol.errors import (
    MissingError,
    OversizedError,
    ShareDeniedError,
    ShareError,
    ShareFullError,
    ShareUnavailableError,
    SpecialFileError,
)
from soma_registry.interface import Rank, is_listed, select_names

# A link under O_NOFOLLOW is ELOOP, or ENOTDIR where a folder was wanted; a socket is ENXIO.
SPECIAL_FILE_ERRNOS = {errno.ENOTDIR, errno.EISDIR, errno.ELOOP, errno.ENXIO}
DENIED_ERRNOS = {errno.EACCES, errno.EPERM, errno.EROFS}
DISK_FULL_ERRNOS = {errno.ENOSPC, getattr(errno, "EDQUOT", errno.ENOSPC)}
UNSUPPORTED_ERRNOS = {errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS}

_IN_USE_WINERRORS = (32, 33)  # sharing violation, lock violation
_SHARING_WINERRORS = (5, *_IN_USE_WINERRORS)  # 5 is also what a lack of permission is called


def translate_os_error(error: OSError, path: str) -> ShareError:
    """The error of ours that `error` means for `path`; "" is the root."""
    code = error.errno
    said = f"{path or 'the root'}: {error.strerror or error}"
    if code == errno.ENOENT:
        return MissingError(f"{said}; it may appear later")
    if code in SPECIAL_FILE_ERRNOS:
        return SpecialFileError(f"{said}; its owner can remove what stands there")
    if code in DISK_FULL_ERRNOS:
        return ShareFullError(f"{said}; free space on the drive, the next tick tries again")
    if code in DENIED_ERRNOS and getattr(error, "winerror", None) not in _IN_USE_WINERRORS:
        return ShareDeniedError(
            f"{said}; ask the owner of the folder for access, or close what has it open"
        )
    return ShareUnavailableError(f"{said}; is the drive well? The next tick tries again")


@contextmanager
def translating_os_errors(path: str) -> Iterator[None]:
    """Raise `explain(error, path)` for an OSError of the block."""
    try:
        yield
    except OSError as error:
        raise translate_os_error(error, path) from error


def is_sharing_violation(error: OSError) -> bool:
    """Whether Windows says that somebody has the file open (or a virus scanner looks at it)."""
    return getattr(error, "winerror", None) in _SHARING_WINERRORS


def may_be_in_use(error: OSError) -> bool:
    """Whether a name may not be replaced or removed because somebody has the file open.

    On a Linux client of a Windows drive that is EBUSY, or EACCES, like a lack of permission.
    """
    return is_sharing_violation(error) or error.errno in (errno.EACCES, errno.EBUSY)


_CHUNK_BYTES = 1024 * 1024
_JUNCTION_TAG = 0xA0000003  # IO_REPARSE_TAG_MOUNT_POINT: a link that lstat calls a folder

DIRECTORY_OPEN_FLAGS = os.O_RDONLY | getattr(os, "O_DIRECTORY", 0) | getattr(os, "O_CLOEXEC", 0)
SAFE_OPEN_FLAGS = (
    getattr(os, "O_NOFOLLOW", 0)
    | getattr(os, "O_NONBLOCK", 0)  # a FIFO without a writer opens at once
    | getattr(os, "O_NOCTTY", 0)
    | getattr(os, "O_CLOEXEC", 0)
    | getattr(os, "O_BINARY", 0)
    | getattr(os, "O_NOINHERIT", 0)
)
_READ_FLAGS = os.O_RDONLY | SAFE_OPEN_FLAGS


class DirectoryHandle(NamedTuple):
    """Either a descriptor and no prefix, or a prefix (with its slash) and no descriptor."""

    fd: int | None
    prefix: str


def is_folder(status: os.stat_result) -> bool:
    """Whether an lstat result is that of a real folder, neither a link nor a junction."""
    return stat.S_ISDIR(status.st_mode) and getattr(status, "st_reparse_tag", 0) != _JUNCTION_TAG


def is_writable(directory: DirectoryHandle) -> bool:
    """Whether the modes of the folder let us change its names."""
    return os.access(
        directory.prefix or ".",
        os.W_OK | os.X_OK,
        dir_fd=directory.fd,
        effective_ids=os.access in os.supports_effective_ids,
    )


def open_folder(directory: DirectoryHandle) -> int | None:
    """A handle that can be listed, synced and changed; None where folders cannot be opened."""
    if directory.fd is not None:
        return os.open(".", DIRECTORY_OPEN_FLAGS, dir_fd=directory.fd)
    return os.open(directory.prefix, DIRECTORY_OPEN_FLAGS) if hasattr(os, "O_DIRECTORY") else None


def read_file_at(directory: DirectoryHandle, name: str, path: str, bytes_max: int) -> bytes:
    """The bytes of a regular file, and of nothing else (SHARE-6, SHARE-7)."""
    fd = _open_regular(directory, name, path)
    try:
        size = os.fstat(fd).st_size
        if size > bytes_max:
            raise _oversized_error(path, bytes_max)
        data = os.read(fd, size + 1)
        # A short read of the size that was announced is the whole; anything else is looked into.
        return data if len(data) == size else _read_rest(fd, data, path, bytes_max)
    finally:
        os.close(fd)


def read_range_at(
    directory: DirectoryHandle, name: str, path: str, offset: int, bytes_max: int
) -> bytes:
    """The bytes of a regular file from `offset` on (SHARE-21)."""
    fd = _open_regular(directory, name, path)
    try:
        os.lseek(fd, offset, os.SEEK_SET)
        chunks = list[bytes]()
        left = bytes_max
        while left and (chunk := os.read(fd, left)):
            chunks.append(chunk)
            left -= len(chunk)
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)
    finally:
        os.close(fd)


def _open_regular(directory: DirectoryHandle, name: str, path: str) -> int:
    before = os.lstat(directory.prefix + name) if directory.fd is None else None
    if before is not None and not stat.S_ISREG(before.st_mode):
        raise _not_regular_error(path)
    fd = os.open(directory.prefix + name, _READ_FLAGS, dir_fd=directory.fd)
    try:
        status = os.fstat(fd)
        if not stat.S_ISREG(status.st_mode):
            raise _not_regular_error(path)
        if before is not None and not os.path.samestat(before, status):
            raise OSError(errno.ESTALE, "replaced while it was opened")
    except BaseException:  # also an interruption: nobody else could close it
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
    raise _oversized_error(path, bytes_max)


def scan_names(directory: DirectoryHandle) -> Iterator[str]:
    """Every name in the folder, in no order."""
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
    """The names that listings show (SHARE-3); `moved` is called for the others as well."""
    return select_names(
        _report_progress(scan_names(directory), on_progress), names_max, rank, is_listed
    )


def _report_progress(names: Iterator[str], on_progress: Callable[[], object]) -> Iterator[str]:
    for name in names:
        on_progress()
        yield name


def add_folder_permissions(directory: DirectoryHandle, mode: int) -> None:
    """Add what our folder lacks of `mode` (SHARE-12); bits that its owner added stay."""
    fd = open_folder(directory)
    if fd is None:
        return
    try:
        now = stat.S_IMODE(os.fstat(fd).st_mode)
        if now & mode != mode:
            with suppress(PermissionError):  # another's folder, or a drive without modes
                os.fchmod(fd, now | mode)
    finally:
        os.close(fd)


def make_world_readable(fd: int) -> None:
    """Let others read what we write (SHARE-12)."""
    if hasattr(os, "fchmod"):
        try:
            os.fchmod(fd, 0o644)
        except OSError as error:
            if error.errno not in UNSUPPORTED_ERRNOS | DENIED_ERRNOS:  # else a drive without modes
                raise


def start_writeback(fd: int, size: int) -> None:
    """Let what was just written go to the drive while more is prepared: a hint, for large parts."""
    if size >= _CHUNK_BYTES and hasattr(os, "posix_fadvise"):
        with suppress(OSError):
            end = os.lseek(fd, 0, os.SEEK_CUR)
            os.posix_fadvise(fd, end - size, size, os.POSIX_FADV_DONTNEED)


def _not_regular_error(path: str) -> SpecialFileError:
    return SpecialFileError(f"{path}: not a regular file; its owner can remove what stands there")


def _oversized_error(path: str, bytes_max: int) -> OversizedError:
    return OversizedError(f"{path}: more than {bytes_max} bytes; ignored until it is replaced")


def read_unchecked(root: DirectoryHandle, path: str, bytes_max: int) -> bytes | None:
    """The bytes at a path below the root, good only to tell that nothing changed; or None.

    Without the careful walk: a link on the way to exactly the bytes that were verified before is
    no news either. The rest is judged with care.
    """
    try:
        descriptor = os.open(root.prefix + path, _READ_FLAGS, dir_fd=root.fd)
    except OSError:
        return None
    try:
        status = os.fstat(descriptor)
        size = status.st_size
        if not stat.S_ISREG(status.st_mode) or size > bytes_max:
            return None
        data = os.read(descriptor, size + 1)
        return data if len(data) == size else None
    except OSError:
        return None
    finally:
        os.close(descriptor)


SUPPORTS_DIR_FD = (
    os.open in os.supports_dir_fd and os.scandir in os.supports_fd and hasattr(os, "O_NOFOLLOW")
)

_ROOT_FLAGS = (
    getattr(os, "O_PATH", os.O_RDONLY)  # search permission is enough on the way
    | getattr(os, "O_DIRECTORY", 0)
    | getattr(os, "O_CLOEXEC", 0)
)
_SUBDIRECTORY_FLAGS = _ROOT_FLAGS | getattr(os, "O_NOFOLLOW", 0)


class PathResolver:
    """One operation's way through the tree; close it with `with`."""

    def __init__(self, root: str, by_descriptor: bool) -> None:
        self._root = root
        self._by_descriptor = by_descriptor
        self._names: list[str] = []
        self._handles: list[DirectoryHandle] = []

    def __enter__(self) -> PathResolver:
        """Stand at the root; without one the shared folder is gone (SHARE-17)."""
        try:
            if self._by_descriptor:
                self._handles.append(DirectoryHandle(os.open(self._root, _ROOT_FLAGS), ""))
            elif stat.S_ISDIR(os.stat(self._root).st_mode):
                self._handles.append(DirectoryHandle(None, self._root + "/"))
            else:
                raise NotADirectoryError(errno.ENOTDIR, "not a folder")
        except PermissionError as error:
            raise ShareDeniedError(
                f"{self._root}: {error.strerror}; ask the owner of the drive for access"
            ) from error
        except OSError as error:
            raise ShareUnavailableError(
                f"{self._root}: {error.strerror}; is the drive mounted and the path right?"
            ) from error
        return self

    def __exit__(self, *_: object) -> None:
        while self._handles:
            _close_handle(self._handles.pop())

    def get_ancestor(self, depth: int) -> DirectoryHandle:
        """The folder that is so many steps below the root, on the way to where this stands."""
        return self._handles[depth]

    def resolve(self, names: list[str]) -> DirectoryHandle:
        """Stand in the folder `names`; what it has in common with the last one stays open.

        The spot is good until the next call. Raises OSError: ENOENT, ENOTDIR or ELOOP, and others.
        """
        mine = self._names
        spots = self._handles
        common = len(names)
        while mine[:common] != names[:common]:  # at 0 both are empty
            common -= 1
        while len(mine) > common:
            mine.pop()
            _close_handle(spots.pop())
        for name in names[common:]:
            spots.append(_open_subdirectory(spots[-1], name))
            mine.append(name)
        return spots[-1]


def _open_subdirectory(directory: DirectoryHandle, name: str) -> DirectoryHandle:
    if directory.fd is not None:
        return DirectoryHandle(os.open(name, _SUBDIRECTORY_FLAGS, dir_fd=directory.fd), "")
    if not is_folder(os.lstat(directory.prefix + name)):
        raise NotADirectoryError(errno.ENOTDIR, "not a folder")
    return DirectoryHandle(None, f"{directory.prefix}{name}/")


def _close_handle(directory: DirectoryHandle) -> None:
    if directory.fd is not None:
        os.close(directory.fd)
