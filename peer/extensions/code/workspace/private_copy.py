"""Save files from a sandbox's HOME, and give later runs a private copy of them.

Saved files are a manifest, a *pack* with the content of all small files, and a blob for each larger
one, which can be cloned. They include no link or name that setup has chosen. The directories of a
run are hostile: every step in them is relative to an open directory and follows no link.
"""

from __future__ import annotations

import json
import os
import stat
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, NamedTuple

from peer.kernel.platform.cloning import (
    CREATE_FLAGS,
    clone_file,
    read_chunks,
    write_chunks,
)
from peer.kernel.platform.deletion import open_accessible_directory
from peer.kernel.platform.files import SAFE_OPEN_FLAGS, set_file_mode
from soma_protocol.errors import SomaError

MAX_ENTRIES = 1_000_000
MAX_DEPTH = 64  # Directories. Each needs two descriptors, and macOS allows 256 by default.
MAX_TOTAL_BYTES = 64 << 30  # Including holes.
MAX_MANIFEST_BYTES = 256 << 20
MAX_PACKED_BYTES = 32 << 10  # Per file. Cloning a smaller one saves little.

_MANIFEST = "manifest.json"
_PACK = "pack"
_BLOBS = "blobs"


class CopyError(SomaError):
    """Files cannot be saved or restored."""


class _Entry(NamedTuple):
    """A saved file, link or directory.

    Attributes:
        mode: Its type and permissions.
        mtime_ns: Its modification time.
        content: The target of a link, the name of a large file's blob, or "".
        size: The length of a file in bytes.
        position: The start of a small file in the pack.
    """

    mode: int
    mtime_ns: int
    content: str = ""
    size: int = 0
    position: int = 0


def save_files(home: str, paths: Iterable[str], target: str) -> None:
    """Save files, links and directories of a run. FIFOs, sockets and devices are left out.

    Args:
        home: The run's HOME.
        paths: The paths to save with everything below them, relative to `home`. They may not exist.
        target: The directory for the saved files. The caller deletes it after a failure.

    Raises:
        CopyError: The files exceed a limit, or cannot be read or written.
    """
    with _report_errors("save"):
        os.makedirs(os.path.join(target, _BLOBS), 0o700)
        with _open_directory(home) as directory, Path(target, _PACK).open("xb") as pack:
            saver = _Saver(home, set(paths), target, pack)
            saver.save_directory(directory, "", is_selected=False)
        if any(saver.unseen_links.values()):
            raise CopyError("setup left a hard link to a file outside its download caches")
        Path(target, _MANIFEST).write_text(json.dumps(saver.entries), encoding="ascii")


def restore_files(saved: str, home: str) -> None:
    """Put a private copy of saved files into a HOME that has none of their paths.

    Args:
        saved: The directory that `save_files` has filled.
        home: The HOME of a run that has not started.

    Raises:
        CopyError: The copy failed, and may be incomplete.
    """
    with _report_errors("restore"):
        entries = json.loads(Path(saved, _MANIFEST).read_bytes())
        with Path(saved, _PACK).open("rb") as pack, _open_directory(home) as directory:
            restorer = _Restorer(saved, pack)
            for path, fields in entries.items():
                head, separator, name = path.rpartition("/")
                restorer.children[head + separator][name] = _Entry._make(fields)
            restorer.fill_directory(directory, "")


class _Saver:
    """One walk over the HOME of a run.

    Attributes:
        entries: The saved entries by their relative paths.
        unseen_links: By inode, the number of its hard links that the walk has not come across.
    """

    def __init__(self, home: str, paths: set[str], target: str, pack: BinaryIO) -> None:
        self.entries: dict[str, _Entry] = {}
        self.unseen_links: dict[int, int] = {}
        self._home = os.path.realpath(home)
        self._paths = paths
        self._parents = {str(parent) for path in paths for parent in Path(path).parents}
        self._blobs = os.path.join(target, _BLOBS)
        self._pack = pack
        self._total_bytes = 0
        self._manifest_bytes = 0

    def save_directory(self, directory: int, prefix: str, *, is_selected: bool) -> None:
        if prefix.count("/") > MAX_DEPTH:
            raise CopyError(f"setup left directories that are nested more than {MAX_DEPTH} deep")
        for name in os.listdir(directory):
            path = prefix + name
            is_included = is_selected or path in self._paths
            if not (is_included or path in self._parents):
                continue
            status = os.stat(name, dir_fd=directory, follow_symlinks=False)
            if stat.S_ISDIR(status.st_mode):
                # Read-only directories, as in Go's module cache, could not be filled.
                mode = stat.S_IFDIR | status.st_mode & 0o777 | stat.S_IRWXU
                self._add_entry(path, _Entry(mode, status.st_mtime_ns))
                with _open_directory(name, directory) as child:
                    self.save_directory(child, f"{path}/", is_selected=is_included)
            elif is_included and stat.S_ISLNK(status.st_mode):
                link_target = os.readlink(name, dir_fd=directory)
                if link_target.startswith(f"{self._home}/"):  # Each run has another HOME.
                    link_target = os.path.relpath(link_target, os.path.join(self._home, prefix))
                self._add_entry(path, _Entry(stat.S_IFLNK, status.st_mtime_ns, link_target))
            elif is_included and stat.S_ISREG(status.st_mode):
                descriptor = os.open(name, os.O_RDONLY | SAFE_OPEN_FLAGS, dir_fd=directory)
                try:
                    self._add_entry(path, self._save_file(descriptor, path))
                finally:
                    os.close(descriptor)

    def _add_entry(self, path: str, entry: _Entry) -> None:
        self.entries[path] = entry
        self._manifest_bytes += len(path) + len(entry.content)
        if len(self.entries) > MAX_ENTRIES or self._manifest_bytes > MAX_MANIFEST_BYTES:
            raise CopyError("setup left too many files to save")

    def _save_file(self, descriptor: int, path: str) -> _Entry:
        status = os.fstat(descriptor)
        if not stat.S_ISREG(status.st_mode):
            raise CopyError(f"{path!a} was replaced while it was being saved")
        self._total_bytes += status.st_size
        if self._total_bytes > MAX_TOTAL_BYTES:
            raise CopyError(f"setup left more than {MAX_TOTAL_BYTES >> 30} GiB of files")
        if status.st_nlink > 1:
            unseen = self.unseen_links.get(status.st_ino, status.st_nlink)
            self.unseen_links[status.st_ino] = unseen - 1
        chunks = read_chunks(descriptor, status.st_size)
        mode = stat.S_IFREG | status.st_mode & 0o777
        if status.st_size > MAX_PACKED_BYTES:
            name = str(len(self.entries))
            with open(os.path.join(self._blobs, name), "xb", buffering=0) as blob:
                write_chunks(blob.fileno(), chunks)
            return _Entry(mode, status.st_mtime_ns, name, status.st_size)
        position = self._pack.tell()
        return _Entry(mode, status.st_mtime_ns, "", self._pack.write(b"".join(chunks)), position)


class _Restorer:
    """One walk over saved entries.

    Attributes:
        children: The entries by the prefix of their directory, and by name.
    """

    def __init__(self, saved: str, pack: BinaryIO) -> None:
        self.children = defaultdict[str, dict[str, _Entry]](dict)
        self._pack = pack
        self._blobs = os.path.join(saved, _BLOBS)

    def fill_directory(self, directory: int, prefix: str) -> None:
        for name, entry in self.children[prefix].items():
            if stat.S_ISREG(entry.mode):
                self._create_file(directory, name, entry)
            elif stat.S_ISLNK(entry.mode):
                os.symlink(entry.content, name, dir_fd=directory)
            else:
                os.mkdir(name, dir_fd=directory)
                with _open_directory(name, directory) as child:
                    self.fill_directory(child, f"{prefix}{name}/")
                    _set_metadata(child, entry)

    def _create_file(self, directory: int, name: str, entry: _Entry) -> None:
        if entry.content:
            with open(f"{self._blobs}/{entry.content}", "rb", buffering=0) as blob:
                _require_size(entry, os.fstat(blob.fileno()).st_size)
                target = clone_file(blob.fileno(), name, directory)
        else:
            target = os.open(name, CREATE_FLAGS, 0o600, dir_fd=directory)
        try:
            if not entry.content:
                self._pack.seek(entry.position)
                content = self._pack.read(entry.size)
                _require_size(entry, len(content))
                write_chunks(target, [content])
            _set_metadata(target, entry)
        finally:
            os.close(target)


def _require_size(entry: _Entry, size: int) -> None:
    # Saved files are not flushed, so a power failure can have truncated them.
    if size != entry.size:
        raise CopyError("the saved files are damaged")


def _set_metadata(descriptor: int, entry: _Entry) -> None:
    set_file_mode(descriptor, stat.S_IMODE(entry.mode))
    os.utime(descriptor, ns=(entry.mtime_ns, entry.mtime_ns))


@contextmanager
def _report_errors(verb: str) -> Iterator[None]:
    try:
        yield
    except (OSError, json.JSONDecodeError) as error:
        raise CopyError(f"cannot {verb} the download cache ({error})") from error


@contextmanager
def _open_directory(name: str, parent: int | None = None) -> Iterator[int]:
    descriptor = open_accessible_directory(name, parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
