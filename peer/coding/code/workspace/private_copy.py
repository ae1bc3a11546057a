"""Save files that a sandboxed setup has left, and give later runs a private copy of them.

The directories of a run are hostile: every step in them is relative to an open directory and
follows no link. Links are copied as links, so only a later sandbox resolves them.

The files are saved as one *archive*, which is cheap to write and can be deleted during a copy. Each
entry is a line of JSON, followed by a file's content. An empty line marks the end.
"""

from __future__ import annotations

import json
import os
import stat
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from peer.platform.deletion import open_accessible_directory
from peer.platform.files import SAFE_OPEN_FLAGS, sync_file
from soma_protocol.errors import SomaError

MAX_EXPANSION = 32  # A file's size over its disk space, which compression can reduce.
MAX_ENTRIES = 1_000_000
MAX_DEPTH = 64  # Directories. Each needs two descriptors, and macOS allows 256 by default.
MAX_TOTAL_BYTES = 64 << 30  # Including holes.
CHUNK_BYTES = 8 << 20

# Gets an entry's relative path, its status, and its content or a link's target, in at least one
# chunk. It returns the bytes to save, which must be as many, or raises CopyError.
SaveFilter = Callable[[str, os.stat_result, bytes], bytes]


class CopyError(SomaError):
    """Files cannot be saved or restored."""


def save_files(
    root: str,
    paths: Iterable[str],
    target: str,
    convert: SaveFilter = lambda path, status, chunk: chunk,
) -> None:
    """Save files, links and directories of a run. FIFOs, sockets and devices are left out.

    Args:
        root: A directory of the run, such as its HOME.
        paths: The directories to save, relative to `root`. They may not exist.
        target: The archive to write. The caller deletes it after a failure.
        convert: Inspects or changes each entry.

    Raises:
        CopyError: The files exceed a limit, or cannot be read or written.
    """
    with _report_errors("save"), open(target, "wb") as archive:
        saver = _Saver(root, set(paths), archive, convert)
        with _open_directory(root) as directory:
            saver.save_directory(directory, "", is_selected=False)
        if any(saver.unseen_links.values()):
            raise CopyError("setup left a hard link to a file outside the saved directories")
        archive.write(b"\n")
        archive.flush()
        sync_file(archive.fileno())


def restore_files(saved: str, root: str, convert: Callable[[bytes], bytes] = bytes) -> None:
    """Put a private copy of saved files into a directory that has none of their paths.

    Every entry is created anew, after its parent, so no path leads through a link.

    Args:
        saved: The archive that `save_files` has written.
        root: A directory that no run can write yet.
        convert: Changes each chunk of a file.

    Raises:
        CopyError: The copy failed, and may be incomplete.
    """
    with _report_errors("restore"), open(saved, "rb") as archive:
        while (line := archive.readline()) != b"\n":
            name, mode, size, mtime_ns = json.loads(line)
            path = f"{root}/{name}"
            if stat.S_ISDIR(mode):
                os.mkdir(path, mode & 0o777 | stat.S_IRWXU)
            elif stat.S_ISLNK(mode):
                os.symlink(os.fsdecode(convert(archive.read(size))), path)
            else:
                with open(path, "xb") as file:
                    file.writelines(map(convert, _read_chunks(archive, size)))
                os.chmod(path, mode & 0o777)
                os.utime(path, ns=(mtime_ns, mtime_ns))


class _Saver:
    """One walk over a directory of a run.

    Attributes:
        unseen_links: By inode, the number of its hard links that the walk has not come across.
    """

    def __init__(self, root: str, paths: set[str], archive: BinaryIO, convert: SaveFilter) -> None:
        self.unseen_links: dict[int, int] = {}
        self._root = os.path.realpath(root)
        self._paths = paths
        self._parents = {str(parent) for path in paths for parent in Path(path).parents}
        self._archive = archive
        self._convert = convert
        self._entries = 0
        self._total_bytes = 0

    def save_directory(self, directory: int, prefix: str, *, is_selected: bool) -> None:
        names = os.listdir(directory)
        self._entries += len(names)
        if prefix.count("/") > MAX_DEPTH or self._entries > MAX_ENTRIES:
            raise CopyError("setup left too many files, or directories that are nested too deep")
        for name in names:
            path = prefix + name
            is_included = is_selected or path in self._paths
            status = os.stat(name, dir_fd=directory, follow_symlinks=False)
            if stat.S_ISDIR(status.st_mode) and (is_included or path in self._parents):
                self._add_entry(path, status, 0, [b""])
                with _open_directory(name, directory) as child:
                    self.save_directory(child, f"{path}/", is_selected=is_included)
            elif is_selected and stat.S_ISLNK(status.st_mode):
                link_target = os.readlink(name, dir_fd=directory)
                if link_target.startswith(f"{self._root}/"):  # Each run has another root.
                    link_target = os.path.relpath(link_target, os.path.join(self._root, prefix))
                content = os.fsencode(link_target)
                self._add_entry(path, status, len(content), [content])
            elif is_selected and stat.S_ISREG(status.st_mode):
                descriptor = os.open(name, os.O_RDONLY | SAFE_OPEN_FLAGS, dir_fd=directory)
                with open(descriptor, "rb", buffering=0) as file:
                    self._save_file(file, path)

    def _save_file(self, file: BinaryIO, path: str) -> None:
        status = os.fstat(file.fileno())
        if not stat.S_ISREG(status.st_mode):
            raise CopyError("a file was replaced while it was being saved")
        blocks = getattr(status, "st_blocks", status.st_size // 512)  # Windows has no such field.
        if status.st_size > 512 * blocks * MAX_EXPANSION + 4_096:
            raise CopyError("setup left a sparse file, whose duplicates could fill the disk")
        self.unseen_links[status.st_ino] = self.unseen_links.get(status.st_ino, status.st_nlink) - 1
        self._add_entry(path, status, status.st_size, _read_chunks(file, status.st_size))

    def _add_entry(
        self, path: str, status: os.stat_result, size: int, chunks: Iterable[bytes]
    ) -> None:
        self._total_bytes += size
        if self._total_bytes > MAX_TOTAL_BYTES:
            raise CopyError(f"setup left more than {MAX_TOTAL_BYTES >> 30} GiB of files")
        header = json.dumps([path, status.st_mode, size, status.st_mtime_ns])
        self._archive.write(f"{header}\n".encode())
        for chunk in chunks:
            self._archive.write(self._convert(path, status, chunk))


def _read_chunks(file: BinaryIO, size: int) -> Iterator[bytes]:
    """Yield exactly `size` bytes. With fewer, a file's content could pass for a further entry."""
    for offset in range(0, size or 1, CHUNK_BYTES):
        length = min(size - offset, CHUNK_BYTES)
        if len(chunk := file.read(length)) != length:
            raise CopyError("a file was truncated")
        yield chunk


@contextmanager
def _report_errors(verb: str) -> Iterator[None]:
    try:
        yield
    except (OSError, ValueError) as error:
        raise CopyError(f"cannot {verb} the files of setup ({error})") from error


@contextmanager
def _open_directory(name: str, parent: int | None = None) -> Iterator[int]:
    descriptor = open_accessible_directory(name, parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
