"""Delete directories that an agent or a check has been able to write.

Such a directory can hold links to the user's files, directories without permissions and nesting
deeper than any path may be long, and a surviving process can change it during the deletion. So
every step is relative to an open directory, and neither opening nor `chmod` follows a link.
"""

from __future__ import annotations

import errno
import os
import shutil
import stat
import sys
from collections.abc import Callable
from contextlib import suppress

from peer.platform.files import O_DIRECTORY, O_NOFOLLOW, is_folder


def delete_tree(path: str) -> None:
    """Delete a file, link or directory if it exists. Its parent directory must be trusted.

    Raises:
        OSError: Something could not be deleted.
    """
    if not is_real_directory(path):
        with suppress(FileNotFoundError):
            os.unlink(path)
    elif os.name == "posix":
        _empty_directory(path)
        os.rmdir(path)
    else:
        shutil.rmtree(path, onexc=_retry_read_only)


def is_real_directory(path: str) -> bool:
    """Return whether a path is a directory and not a link or junction to one."""
    try:
        return is_folder(os.lstat(path))
    except FileNotFoundError:
        return False


def make_accessible(path: str, parent: int | None = None) -> None:
    """Give the owner all permissions on a directory.

    Args:
        path: The directory. Its last component is not followed if it is a link.
        parent: The descriptor of the directory that `path` is relative to.
    """
    if os.stat(path, dir_fd=parent, follow_symlinks=False).st_mode & stat.S_IRWXU == stat.S_IRWXU:
        return
    if sys.platform == "linux":
        # Linux has no lchmod, and fchmod rejects an O_PATH descriptor.
        descriptor = os.open(path, os.O_PATH | O_DIRECTORY | O_NOFOLLOW, dir_fd=parent)
        try:
            os.chmod(f"/proc/self/fd/{descriptor}", stat.S_IRWXU)
        finally:
            os.close(descriptor)
    elif os.name == "posix":
        os.chmod(path, stat.S_IRWXU, dir_fd=parent, follow_symlinks=False)


def _empty_directory(path: str) -> None:
    """Delete a directory's content depth first, with one open descriptor at any depth."""
    current = open_accessible_directory(path, None)
    ancestors: list[tuple[os.stat_result, list[str]]] = []
    try:
        pending = _unlink_files(current)
        while pending or ancestors:
            previous = current
            if pending:
                ancestors.append((os.fstat(current), pending))
                current = open_accessible_directory(pending[-1], previous)
                os.close(previous)
                pending = _unlink_files(current)
                continue
            expected, pending = ancestors.pop()
            current = os.open(os.pardir, os.O_RDONLY | O_DIRECTORY, dir_fd=previous)
            os.close(previous)
            if not os.path.samestat(os.fstat(current), expected):
                raise OSError(errno.EBUSY, "a directory was moved during its deletion", path)
            os.rmdir(pending.pop(), dir_fd=current)
    finally:
        os.close(current)


def open_accessible_directory(name: str, parent: int | None) -> int:
    """Open a directory whatever its permissions are, without following a link to it."""
    make_accessible(name, parent)
    return os.open(name, os.O_RDONLY | O_DIRECTORY | O_NOFOLLOW, dir_fd=parent)


def _unlink_files(directory: int) -> list[str]:
    """Unlink everything but the subdirectories, and return their names."""
    subdirectories = []
    for entry in list(os.scandir(directory)):
        if entry.is_dir(follow_symlinks=False):
            subdirectories.append(entry.name)
        else:
            os.unlink(entry.name, dir_fd=directory)
    return subdirectories


def _retry_read_only(delete: Callable[[str], object], path: str, _: object) -> None:
    """Clear the read-only attribute, which git sets on its objects and Windows enforces."""
    if not os.path.islink(path):
        os.chmod(path, stat.S_IWRITE)
    delete(path)
