"""Read and write files in a directory that an agent can write.

An agent can replace any component of a path with a link, a FIFO or a device at any moment, so
checking a path and then opening it by name is never safe. This module opens one component at a
time, relative to the previous descriptor and without following links, and then checks the
descriptor that it is about to read.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Sequence
from contextlib import suppress
from typing import IO

from peer.platform.files import (
    O_BINARY,
    O_DIRECTORY,
    O_NOFOLLOW,
    SAFE_OPEN_FLAGS,
    replace_file,
    sync_file,
    sync_folder,
)
from soma_protocol.errors import UsageError

_COPY_CHUNK_BYTES = 1 << 20


def open_untrusted_file(root: str, path: str, *, allows_hard_link: bool = False) -> IO[bytes]:
    """Open a regular file below a directory without following any link.

    Args:
        root: The absolute path of the agent's directory. The agent cannot write its parents.
        path: A path relative to `root`, or an absolute path below it.
        allows_hard_link: Whether the file may have other names. Its content must then go nowhere.

    Returns:
        The file, open for reading. The caller closes it.

    Raises:
        UsageError: The path leaves `root`, contains a link, or is not a readable regular file.
    """
    components = _split_below(root, path)
    try:
        if os.open in os.supports_dir_fd:
            descriptor = _open_by_descriptor(root, components)
        else:
            descriptor = _open_and_compare(root, components)
    except OSError as error:
        is_link = error.errno in (errno.ELOOP, errno.ENOTDIR)
        reason = "symbolic links are not followed" if is_link else error.strerror
        raise UsageError(f"cannot read {path} ({reason}); name a regular file in {root}") from error
    status = os.fstat(descriptor)
    # A second hard link could be the original name of a file outside the directory.
    if not stat.S_ISREG(status.st_mode) or (status.st_nlink > 1 and not allows_hard_link):
        os.close(descriptor)
        raise UsageError(f"{path} is a link or not a regular file; copy its contents to a new file")
    return os.fdopen(descriptor, "rb")


def copy_untrusted_file(root: str, path: str, target: IO[bytes], max_bytes: int) -> None:
    """Copy a file from an agent's directory, opening it with `open_untrusted_file`.

    Args:
        root: The absolute path of the agent's directory.
        path: A path relative to `root`, or an absolute path below it.
        target: The destination, open for writing.
        max_bytes: The largest size that is accepted.

    Raises:
        UsageError: The file cannot be opened safely or is too large.
    """
    with open_untrusted_file(root, path) as source:
        copied_bytes = 0
        while chunk := source.read(_COPY_CHUNK_BYTES):
            copied_bytes += len(chunk)
            if copied_bytes > max_bytes:
                raise UsageError(
                    f"{path} is larger than {max_bytes >> 20} MiB; compress or split it"
                )
            target.write(chunk)


def write_untrusted_file(root: str, path: str, content: bytes, mode: int) -> None:
    """Create or replace a file below a directory, with its parents, without following any link.

    Args:
        root: The absolute path of the agent's directory.
        path: A path relative to `root`.
        content: The file's content.
        mode: Its permission bits.

    Raises:
        UsageError: The path leaves `root`, or a link or a directory is in the way.
    """
    components = _split_below(root, path)
    try:
        if os.open in os.supports_dir_fd:
            descriptor = _create_by_descriptor(root, components, mode)
        else:
            descriptor = _create_and_compare(root, components)
    except OSError as error:
        raise UsageError(
            f"cannot write {path} ({error.strerror}); remove the link or directory in its way"
        ) from error
    with os.fdopen(descriptor, "wb") as file:
        file.write(content)


def replace_untrusted_file(root: str, path: str, content: bytes) -> None:
    """Create or replace a file below a directory durably, in one step, and keep its permissions.

    No untrusted process may be running, because the last step goes by name. A kill can leave a
    hidden file beside it, which the next attempt removes.

    Args:
        root: The absolute path of the agent's directory.
        path: A path relative to `root`.
        content: The file's content.

    Raises:
        UsageError: The path leaves `root` or has a link among its parents, or the write fails.
    """
    *parents, name = _split_below(root, path)
    target = os.path.join(root, *parents, name)
    draft = os.path.join(root, *parents, f".{name}.peer-new")
    try:
        is_new = not os.path.lexists(target)
        write_untrusted_file(root, draft, content, 0o666 if is_new else 0o600)
        with open(draft, "r+b") as file:
            if not is_new:
                os.chmod(draft, stat.S_IMODE(os.lstat(target).st_mode))
            sync_file(file.fileno())
        replace_file(draft, target)
        for depth in range(len(parents) + 1):
            sync_folder(os.path.join(root, *parents[:depth]))
    except OSError as error:
        with suppress(OSError):
            os.unlink(draft)
        raise UsageError(f"cannot write {path} ({error.strerror}); make it writable") from error


def overwrite_untrusted_file(root: str, name: str, content: bytes, padding: bytes) -> None:
    """Create a file in a directory, or change it in place, durably and without following a link.

    Args:
        root: The absolute path of the agent's directory.
        name: The name of a file directly in it.
        content: The file's content.
        padding: A byte that may follow the content without changing its meaning. It covers the
            rest of the earlier content, so a kill never leaves a mixture of the two.

    Raises:
        UsageError: The file is a link, is not a regular file or cannot be written.
    """
    path = os.path.join(root, name)
    try:
        if os.path.islink(path):  # Windows has no flag for this.
            raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | SAFE_OPEN_FLAGS, 0o666)
        with os.fdopen(descriptor, "wb") as file:
            status = os.fstat(descriptor)
            if not stat.S_ISREG(status.st_mode) or status.st_nlink > 1:
                raise UsageError(
                    f"{path} is a link or not a regular file; copy the file there instead"
                )
            # The file grows first, so that a full disk cannot cut the content short.
            file.seek(status.st_size)
            file.write(padding * (len(content) - status.st_size))
            file.seek(0)
            file.write(content.ljust(status.st_size, padding))
            file.truncate(len(content))
            sync_file(descriptor)
    except OSError as error:
        raise UsageError(f"cannot write {path} ({error.strerror}); make it writable") from error


def _create_by_descriptor(root: str, components: Sequence[str], mode: int) -> int:
    directory_flags = os.O_RDONLY | O_DIRECTORY | O_NOFOLLOW
    directory = os.open(root, directory_flags)
    try:
        for name in components[:-1]:
            with suppress(FileExistsError):
                os.mkdir(name, dir_fd=directory)
            child = os.open(name, directory_flags, dir_fd=directory)
            os.close(directory)
            directory = child
        with suppress(FileNotFoundError):
            os.unlink(components[-1], dir_fd=directory)
        return os.open(components[-1], os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode, dir_fd=directory)
    finally:
        os.close(directory)


def _create_and_compare(root: str, components: Sequence[str]) -> int:
    """Create a file on Windows, where no untrusted process can race the check for links."""
    path = os.path.join(os.path.realpath(root), *components)
    if os.path.normcase(os.path.realpath(path)) != os.path.normcase(path):
        raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | O_BINARY)


def _split_below(root: str, path: str) -> Sequence[str]:
    """Return the components of a path below `root`, judging by its text alone."""
    if os.sep == "/" and root.startswith("/") and not root.endswith("/") and "\0" not in path:
        names = path.removeprefix(f"{root}/").split("/")
        if {"", ".", ".."}.isdisjoint(names):
            return tuple(names)
    from pathlib import PurePath  # Deferred: `peer send` reads only such plain paths.

    relative = PurePath(path)
    # A program that asks the system for its working directory gets the resolved spelling.
    resolved_root = os.path.join(os.path.realpath(os.path.dirname(root)), os.path.basename(root))
    for spelling in (root, resolved_root):
        if relative.is_relative_to(spelling):
            relative = relative.relative_to(spelling)
    if relative.anchor or not relative.parts or ".." in relative.parts or "\0" in path:
        raise UsageError(f"{path!r} is not a file below {root}; copy it there first")
    return relative.parts


def _open_by_descriptor(root: str, components: Sequence[str]) -> int:
    directory_flags = os.O_RDONLY | O_DIRECTORY | O_NOFOLLOW
    # O_NONBLOCK keeps a FIFO from blocking the call. It has no effect on a regular file.
    file_flags = os.O_RDONLY | SAFE_OPEN_FLAGS
    directory = os.open(root, directory_flags)
    try:
        for name in components[:-1]:
            child = os.open(name, directory_flags, dir_fd=directory)
            os.close(directory)
            directory = child
        return os.open(components[-1], file_flags, dir_fd=directory)
    finally:
        os.close(directory)


def _open_and_compare(root: str, components: Sequence[str]) -> int:
    """Open a file on Windows, which cannot open relative to a descriptor.

    Windows has no sandbox, so an untrusted agent has no shell there and cannot race this check.
    """
    path = os.path.join(os.path.realpath(root), *components)
    if os.path.normcase(os.path.realpath(path, strict=True)) != os.path.normcase(path):
        raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
    return os.open(path, os.O_RDONLY | O_BINARY)
