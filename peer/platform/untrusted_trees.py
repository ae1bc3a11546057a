"""Walk and change a tree that an agent can write, without following any link.

As in `peer.platform.untrusted_files`, each step is relative to an open directory. Windows cannot do
that and uses paths, but it has no sandbox whose processes could race the checks.

A path is relative to the tree, and has slashes on every system. Every function may raise `OSError`.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import PureWindowsPath
from typing import IO, NamedTuple

from peer.platform.deletion import make_accessible
from peer.platform.files import (
    O_BINARY,
    O_DIRECTORY,
    O_NOFOLLOW,
    SAFE_OPEN_FLAGS,
    is_folder,
    set_file_mode,
    sync_file,
)

PARTIAL_FILE = ".peer-partial"  # A kill can leave it behind. The repeated write removes it.
_HAS_DESCRIPTORS = os.open in os.supports_dir_fd


class OpenDirectory(NamedTuple):
    """A directory whose entries are used by name. Its `descriptor` is None on Windows."""

    path: str
    descriptor: int | None

    def _locate(self, name: str) -> str:
        is_invalid = name in ("", ".", "..") or "/" in name
        if self.descriptor is None:
            is_invalid |= "\\" in name or ":" in name or PureWindowsPath(name).is_reserved()
        if is_invalid:
            raise OSError(errno.EINVAL, "this system does not allow the name", name)
        return os.path.join(self.path, name) if self.descriptor is None else name

    def scan(self) -> Iterator[os.DirEntry[str]]:
        """Yield the entries. Call their methods with `follow_symlinks=False`."""
        with os.scandir(self.path if self.descriptor is None else self.descriptor) as entries:
            yield from entries

    def find_status(self, name: str) -> os.stat_result | None:
        """Return the status of an entry itself, or None if there is none."""
        try:
            return os.stat(self._locate(name), dir_fd=self.descriptor, follow_symlinks=False)
        except FileNotFoundError:
            return None

    @contextmanager
    def enter(self, name: str, *, creates: bool = False) -> Iterator[OpenDirectory]:
        """Open a subdirectory for a block. With `creates`, a missing one is created."""
        if creates and self.find_status(name) is None:
            os.mkdir(self._locate(name), dir_fd=self.descriptor)
            self._sync()
        with open_tree(self._locate(name), self.descriptor) as child:
            yield child

    def read(self, name: str, max_bytes: int) -> bytes:
        """Return the content of a regular file, or the target of a symbolic link."""
        status = self.find_status(name)
        if status and stat.S_ISLNK(status.st_mode):
            return os.fsencode(os.readlink(self._locate(name), dir_fd=self.descriptor))
        flags = os.O_RDONLY | SAFE_OPEN_FLAGS
        descriptor = os.open(self._locate(name), flags, dir_fd=self.descriptor)
        try:
            status = os.fstat(descriptor)
            if not stat.S_ISREG(status.st_mode):
                raise OSError(errno.EINVAL, "not a regular file", name)
            if status.st_size > max_bytes:
                raise OSError(errno.EFBIG, os.strerror(errno.EFBIG), name)
            with open(descriptor, "rb", closefd=False) as file:
                return file.read(status.st_size)
        finally:
            os.close(descriptor)

    def open_file(self, name: str) -> IO[bytes]:
        """Open a regular file for reading, without a buffer. It may have other names elsewhere."""
        descriptor = os.open(
            self._locate(name), os.O_RDONLY | SAFE_OPEN_FLAGS, dir_fd=self.descriptor
        )
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            os.close(descriptor)
            raise OSError(errno.EINVAL, "not a regular file", name)
        return open(descriptor, "rb", buffering=0)

    def create_file(self, name: str) -> IO[bytes]:
        """Open a new private file for writing. No entry may have its name."""
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | O_BINARY
        return open(os.open(self._locate(name), flags, 0o600, dir_fd=self.descriptor), "wb")

    def create_link(self, name: str, target: str) -> None:
        """Create a symbolic link. No entry may have its name."""
        os.symlink(target, self._locate(name), dir_fd=self.descriptor)

    def write(self, name: str, content: bytes, mode: int) -> None:
        """Replace an entry, atomically and durably, by a file or a link with this `st_mode`."""
        target, partial, parent = self._locate(name), self._locate(PARTIAL_FILE), self.descriptor
        self.remove(PARTIAL_FILE)
        try:
            if stat.S_ISLNK(mode):
                os.symlink(os.fsdecode(content), partial, dir_fd=parent)
            else:
                flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | O_BINARY
                with open(os.open(partial, flags, 0o600, dir_fd=parent), "wb") as file:
                    file.write(content)
                    file.flush()
                    set_file_mode(file.fileno(), mode & 0o777)
                    sync_file(file.fileno())
            os.replace(partial, target, src_dir_fd=parent, dst_dir_fd=parent)
        finally:
            self.remove(PARTIAL_FILE)
        self._sync()

    def remove(self, name: str) -> None:
        """Durably remove a file, a link or an empty directory, if it exists."""
        if status := self.find_status(name):
            remove = os.rmdir if is_folder(status) else os.unlink
            remove(self._locate(name), dir_fd=self.descriptor)
            self._sync()

    def unlock(self, name: str, permissions: int) -> None:
        """Give the user all permissions on a subdirectory if it lacks one of some."""
        status = self.find_status(name)
        if status and is_folder(status) and status.st_mode & permissions != permissions:
            make_accessible(self._locate(name), self.descriptor)

    def move(self, name: str, target: OpenDirectory, new_name: str) -> None:
        """Durably rename an entry, even if an agent has made the directories read-only."""
        for descriptor in filter(None, (self.descriptor, target.descriptor)):
            if not (mode := os.fstat(descriptor).st_mode) & stat.S_IWUSR:
                set_file_mode(descriptor, stat.S_IMODE(mode) | stat.S_IWUSR)
        self.unlock(name, stat.S_IWUSR)
        source, destination = self._locate(name), target._locate(new_name)
        os.rename(source, destination, src_dir_fd=self.descriptor, dst_dir_fd=target.descriptor)
        self._sync()

    def _sync(self) -> None:
        if self.descriptor is not None:
            with suppress(OSError):  # Some network drives cannot flush a directory.
                sync_file(self.descriptor)


@contextmanager
def open_tree(path: str, parent: int | None = None) -> Iterator[OpenDirectory]:
    """Open a directory that is no link. An agent must be unable to write the parents in `path`."""
    if not _HAS_DESCRIPTORS:
        if not is_folder(os.lstat(path)):
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), path)
        yield OpenDirectory(path, None)
        return
    descriptor = os.open(path, os.O_RDONLY | O_DIRECTORY | O_NOFOLLOW, dir_fd=parent)
    try:
        yield OpenDirectory(path, descriptor)
    finally:
        os.close(descriptor)


@contextmanager
def open_parent(
    root: str, path: str, *, creates: bool = False
) -> Iterator[tuple[OpenDirectory, str]]:
    """Yield the directory and the last name of a path. With `creates`, directories are created."""
    *parents, name = path.split("/")
    with ExitStack() as stack:
        directory = stack.enter_context(open_tree(root))
        for parent in parents:
            directory = stack.enter_context(directory.enter(parent, creates=creates))
        yield directory, name
