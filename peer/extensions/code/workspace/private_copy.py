"""Save files from a sandbox's HOME, and give later runs a private copy of them.

The directories of a run are hostile: every step in them is relative to an open directory and
follows no link. Links are copied as links, so only a later sandbox resolves them.
"""

from __future__ import annotations

import os
import shutil
import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from peer.platform.deletion import open_accessible_directory
from peer.platform.files import SAFE_OPEN_FLAGS
from soma_protocol.errors import SomaError

MAX_EXPANSION = 32  # A file's size over its disk space, which compression can reduce.
MAX_ENTRIES = 1_000_000
MAX_DEPTH = 64  # Directories. Each needs two descriptors, and macOS allows 256 by default.
MAX_TOTAL_BYTES = 64 << 30  # Including holes.

_FILES = "files"
_SIZE = "size"  # Of all files, which are not flushed, so that a power failure can truncate them.


class CopyError(SomaError):
    """Files cannot be saved or restored."""


def save_files(home: str, paths: Iterable[str], target: str) -> None:
    """Save files, links and directories of a run. FIFOs, sockets and devices are left out.

    Args:
        home: The run's HOME.
        paths: The directories to save, relative to `home`. They may not exist.
        target: The directory for the saved files. The caller deletes it after a failure.

    Raises:
        CopyError: The files exceed a limit, or cannot be read or written.
    """
    with _report_errors("save"):
        saver = _Saver(home, set(paths), os.path.join(target, _FILES))
        with _open_directory(home) as directory:
            saver.save_directory(directory, "", is_selected=False)
        if any(saver.unseen_links.values()):
            raise CopyError("setup left a hard link to a file outside its download caches")
        Path(target, _SIZE).write_text(str(saver.total_bytes), encoding="ascii")


def restore_files(saved: str, home: str) -> None:
    """Put a private copy of saved files into a HOME that has none of their paths.

    Args:
        saved: The directory that `save_files` has filled.
        home: The HOME of a run that has not started.

    Raises:
        CopyError: The copy failed, and may be incomplete.
    """
    sizes = []

    def copy(source: str, target: str) -> None:
        sizes.append(os.path.getsize(shutil.copy2(source, target)))

    with _report_errors("restore"):
        files = os.path.join(saved, _FILES)
        for name in os.listdir(files):
            shutil.copytree(Path(files, name), Path(home, name), symlinks=True, copy_function=copy)
        if Path(saved, _SIZE).read_bytes() != b"%d" % sum(sizes):
            raise CopyError("the saved files are damaged")


class _Saver:
    """One walk over the HOME of a run.

    Attributes:
        total_bytes: The size of the saved files.
        unseen_links: By inode, the number of its hard links that the walk has not come across.
    """

    def __init__(self, home: str, paths: set[str], target: str) -> None:
        self.total_bytes = 0
        self.unseen_links: dict[int, int] = {}
        self._home = os.path.realpath(home)
        self._paths = paths
        self._parents = {str(parent) for path in paths for parent in Path(path).parents}
        self._target = target
        self._entries = 0

    def save_directory(self, directory: int, prefix: str, *, is_selected: bool) -> None:
        names = os.listdir(directory)
        self._entries += len(names)
        if prefix.count("/") > MAX_DEPTH or self._entries > MAX_ENTRIES:
            raise CopyError("setup left too many files, or directories that are nested too deep")
        Path(self._target, prefix).mkdir(0o700, parents=True)
        for name in names:
            path = prefix + name
            is_included = is_selected or path in self._paths
            mode = os.stat(name, dir_fd=directory, follow_symlinks=False).st_mode
            if stat.S_ISDIR(mode) and (is_included or path in self._parents):
                with _open_directory(name, directory) as child:
                    self.save_directory(child, f"{path}/", is_selected=is_included)
            elif is_selected and stat.S_ISLNK(mode):
                link_target = os.readlink(name, dir_fd=directory)
                if link_target.startswith(f"{self._home}/"):  # Each run has another HOME.
                    link_target = os.path.relpath(link_target, os.path.join(self._home, prefix))
                os.symlink(link_target, os.path.join(self._target, path))
            elif is_selected and stat.S_ISREG(mode):
                descriptor = os.open(name, os.O_RDONLY | SAFE_OPEN_FLAGS, dir_fd=directory)
                with open(descriptor, "rb") as file:
                    self._save_file(file, os.path.join(self._target, path))

    def _save_file(self, file: BinaryIO, target: str) -> None:
        status = os.fstat(file.fileno())
        if not stat.S_ISREG(status.st_mode):
            raise CopyError("a file was replaced while it was being saved")
        self.total_bytes += status.st_size
        if self.total_bytes > MAX_TOTAL_BYTES:
            raise CopyError(f"setup left more than {MAX_TOTAL_BYTES >> 30} GiB of files")
        blocks = getattr(status, "st_blocks", status.st_size // 512)  # Windows has no such field.
        if status.st_size > 512 * blocks * MAX_EXPANSION + 4_096:
            raise CopyError("setup left a sparse file, whose copies could fill the disk")
        self.unseen_links[status.st_ino] = self.unseen_links.get(status.st_ino, status.st_nlink) - 1
        with open(target, "xb") as copy:
            while chunk := file.read(min(status.st_size - copy.tell(), 1 << 20)):
                copy.write(chunk)
        os.chmod(target, status.st_mode & 0o777)
        os.utime(target, ns=(status.st_mtime_ns, status.st_mtime_ns))


@contextmanager
def _report_errors(verb: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise CopyError(f"cannot {verb} the download cache ({error})") from error


@contextmanager
def _open_directory(name: str, parent: int | None = None) -> Iterator[int]:
    descriptor = open_accessible_directory(name, parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
