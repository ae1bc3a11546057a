"""Save the files that setup has left, and give each run a private copy of them.

Saved files are a manifest, a *pack* with the content of all small files, and a blob for each larger
one, which can be cloned. They include no link or name that setup has chosen. The directories of a
run are hostile: every step in them is relative to an open directory and follows no link.

Tools record absolute paths, as in the scripts of a virtual environment. The paths of two runs
differ only in their *location*, `checks/SLOT` or `tasks/ID`, and all locations have the same
length. A copy can therefore overwrite the location wherever it occurs, even in binary files.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import stat
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, NamedTuple

from peer.core.task_paths import WORKSPACE
from peer.platform.cloning import (
    CREATE_FLAGS,
    clone_file,
    read_chunks,
    write_chunks,
)
from peer.platform.deletion import delete_entry, open_accessible_directory
from peer.platform.files import HAS_PERMISSION_BITS, SAFE_OPEN_FLAGS, set_file_mode
from soma_protocol.errors import SomaError

MAX_ENTRIES = 1_000_000
MAX_DEPTH = 64  # Directories. Each needs two descriptors, and macOS allows 256 by default.
MAX_TOTAL_BYTES = 64 << 30  # Including holes.
MAX_MANIFEST_BYTES = 256 << 20
MAX_PACKED_BYTES = 32 << 10  # Per file. Cloning a smaller one saves little.

_MANIFEST = "manifest.json"
_PACK = "pack"
_BLOBS = "blobs"
_HOME = f"{WORKSPACE}.home"
# A change would break the checksum or signature of zip, gzip and Mach-O files.
_SEALED_FORMATS = (b"PK\3\4", b"\x1f\x8b", b"\xcf\xfa\xed\xfe", b"\xca\xfe\xba\xbe")
# Poetry, Pipenv, PDM and Hatch find these by a hash of the checkout's path.
_HASHED_ENVIRONMENT = re.compile(
    rf"{re.escape(_HOME)}/(.*/)?(\.?virtualenvs|pdm/venvs|hatch/env)/.*/pyvenv\.cfg"
)
# uv finds these wheels by the checkout's path, so a run at another location ignores them.
_EDITABLE_WHEEL = re.compile(rf"{re.escape(_HOME)}/.*/uv/sdists-v\d+/editable/.*\.whl")


class CopyError(SomaError):
    """Files cannot be saved or restored, so setup has to run."""


class NotRelocatableError(CopyError):
    """The saved files work only where they were created. Nothing was restored."""


class _Entry(NamedTuple):
    """A saved file, link or directory.

    Attributes:
        mode: Its type and permissions.
        mtime_ns: Its modification time.
        content: The SHA-256 of a file, or the target of a link.
        size: The length of a file in bytes.
        offsets: The positions in a file at which the location occurs.
        position: The start of a small file in the pack, or None.
    """

    mode: int
    mtime_ns: int
    content: str = ""
    size: int = 0
    offsets: Sequence[int] = ()
    position: int | None = None


def save_files(
    parent: str,
    paths: Iterable[str],
    target: str,
    *,
    is_confined: bool = True,
) -> None:
    """Save files, links and directories of a run. FIFOs, sockets and devices are left out.

    Args:
        parent: The trusted directory that holds the run's checkout and HOME.
        paths: The paths to save with everything below them, relative to `parent`.
        target: The directory for the saved files. The caller deletes it after a failure.
        is_confined: Whether the run had a sandbox, out of which a hard link must not lead.

    Raises:
        CopyError: The files exceed a limit, or cannot be read or written.
    """
    with _report_errors("save"):
        os.makedirs(os.path.join(target, _BLOBS), 0o700)
        with _open_directory(parent) as directory, Path(target, _PACK).open("xb") as pack:
            saver = _Saver(parent, {path.rstrip("/") for path in paths}, target, pack)
            saver.save_directory(directory, "", is_selected=False)
        if is_confined and any(saver.unseen_links.values()):
            raise CopyError("setup left a hard link to a file that it did not create")
        manifest = [saver.location, saver.immovable_paths, saver.entries]
        Path(target, _MANIFEST).write_text(json.dumps(manifest), encoding="ascii")


def restore_files(
    saved: str,
    parent: str,
    *,
    select: Callable[[str], bool] = lambda path: True,
) -> None:
    """Add a private copy of saved files to the directories of a run, replacing those in the way.

    Args:
        saved: The directory that `save_files` has filled.
        parent: The trusted directory that holds the run's checkout and HOME.
        select: Selects the relative paths to restore. Their parents are restored too.

    Raises:
        NotRelocatableError: The files would not work in this run's directories.
        CopyError: The copy failed, and may be incomplete.
    """
    with _report_errors("restore"):
        origin, immovable_paths, entries = json.loads(Path(saved, _MANIFEST).read_bytes())
        location = _name_location(parent)
        if len(os.fsencode(location)) != len(os.fsencode(origin)):
            raise NotRelocatableError("setup ran in a directory whose path has another length")
        if location != origin and (path := next(filter(select, immovable_paths), None)):
            raise NotRelocatableError(f"{path!a} depends on the directory in which setup ran")
        with (
            Path(saved, _PACK).open("rb", buffering=0) as pack,
            _open_directory(parent) as directory,
        ):
            restorer = _Restorer(saved, pack, origin, location)
            selected = add_parent_paths(filter(select, entries))
            for path in filter(selected.__contains__, entries):  # In the order of the pack.
                head, separator, name = path.rpartition("/")
                restorer.children[head + separator][name] = _Entry._make(entries[path])
            restorer.merge_directory(directory, "")


def list_saved_digests(saved: str) -> set[str]:
    """Return the SHA-256 of each file that `save_files` has put into a directory."""
    entries = json.loads(Path(saved, _MANIFEST).read_bytes())[2]
    return {_Entry(*fields).content for fields in entries.values()}


class _Saver:
    """One walk over the directories of a run.

    Attributes:
        location: The run's location.
        entries: The saved entries by their relative paths.
        immovable_paths: The entries that depend on the location in a way that cannot be rewritten.
        unseen_links: By inode, the number of its hard links that the walk has not come across.
    """

    def __init__(self, parent: str, paths: set[str], target: str, pack: BinaryIO) -> None:
        self.location = _name_location(parent)
        self.entries: dict[str, _Entry] = {}
        self.immovable_paths: list[str] = []
        self.unseen_links: dict[int, int] = {}
        self._run_name = os.path.basename(parent)
        self._paths = paths
        self._visited_paths = add_parent_paths(paths)
        self._blobs = os.path.join(target, _BLOBS)
        self._pack = pack
        self._positions: dict[str, int] = {}  # By SHA-256.
        self._total_bytes = 0
        self._manifest_bytes = 0

    def save_directory(self, directory: int, prefix: str, *, is_selected: bool) -> None:
        if prefix.count("/") > MAX_DEPTH:
            raise CopyError(f"setup left directories that are nested more than {MAX_DEPTH} deep")
        for name in os.listdir(directory):
            path = prefix + name
            if not (is_selected or path in self._visited_paths):
                continue
            is_included = is_selected or path in self._paths
            status = os.stat(name, dir_fd=directory, follow_symlinks=False)
            if stat.S_ISDIR(status.st_mode):
                # Read-only directories, as in Go's module cache, could not be moved or filled.
                mode = stat.S_IFDIR | status.st_mode & 0o777 | stat.S_IRWXU
                self._add_entry(path, _Entry(mode, status.st_mtime_ns))
                with _open_directory(name, directory) as child:
                    self.save_directory(child, f"{path}/", is_selected=is_included)
            elif is_included and stat.S_ISLNK(status.st_mode):
                link_target = os.readlink(name, dir_fd=directory)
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
        self._check_limits()
        names_run = self._run_name in path + entry.content.replace(self.location, "")
        if names_run or (path.endswith("/pyvenv.cfg") and _HASHED_ENVIRONMENT.fullmatch(path)):
            self.immovable_paths.append(path)

    def _check_limits(self) -> None:
        if len(self.entries) > MAX_ENTRIES or self._manifest_bytes > MAX_MANIFEST_BYTES:
            raise CopyError("setup left too many files to save")
        if self._total_bytes > MAX_TOTAL_BYTES:
            raise CopyError(f"setup left more than {MAX_TOTAL_BYTES >> 30} GiB of files")

    def _save_file(self, descriptor: int, path: str) -> _Entry:
        status = os.fstat(descriptor)
        if not stat.S_ISREG(status.st_mode):
            raise CopyError(f"{path!a} was replaced while it was being saved")
        self._total_bytes += status.st_size
        self._check_limits()
        if status.st_nlink > 1:
            unseen = self.unseen_links.get(status.st_ino, status.st_nlink)
            self.unseen_links[status.st_ino] = unseen - 1
        offsets: list[int] = []
        chunks = self._find_locations(read_chunks(descriptor, status.st_size), path, offsets)
        mode = stat.S_IFREG | status.st_mode & 0o777
        if status.st_size > MAX_PACKED_BYTES:
            digest = self._store_blob(chunks, status.st_size)
            return _Entry(mode, status.st_mtime_ns, digest, status.st_size, offsets)
        content = b"".join(chunks)
        key = hashlib.sha256(content).hexdigest()
        if key not in self._positions:
            self._positions[key] = self._pack.tell()
            self._pack.write(content)
        return _Entry(mode, status.st_mtime_ns, key, len(content), offsets, self._positions[key])

    def _find_locations(
        self, chunks: Iterable[bytes], path: str, offsets: list[int]
    ) -> Iterator[bytes]:
        """Pass a file's chunks on, and append the positions of the location to `offsets`."""
        location = os.fsencode(self.location)
        run_name = os.fsencode(self._run_name)
        position = 0
        tail = b""
        is_sealed = is_immovable = False
        for chunk in chunks:
            is_sealed = is_sealed if position else chunk.startswith(_SEALED_FORMATS)
            window = tail + chunk
            end = max(0, len(tail) - len(run_name) + 1)
            while (start := window.find(run_name, end)) >= 0:
                end = start + len(run_name)
                if window.endswith(location, 0, end) and not is_sealed:
                    offsets.append(position - len(tail) + end - len(location))
                    self._manifest_bytes += len(location)
                else:
                    is_immovable = True
            self._check_limits()
            position += len(chunk)
            tail = window[-len(location) :]
            yield chunk
        if is_immovable and not _EDITABLE_WHEEL.fullmatch(path):
            self.immovable_paths.append(path)

    def _store_blob(self, chunks: Iterable[bytes], size: int) -> str:
        """Store a file's content under its SHA-256, and return that."""
        temporary = os.path.join(self._blobs, "new")
        with open(temporary, "xb+", buffering=0) as file:
            write_chunks(file.fileno(), chunks)
            file.seek(0)
            digest = _hash_file(file.fileno(), size)
        if os.path.exists(path := os.path.join(self._blobs, digest)):
            os.unlink(temporary)
        else:
            os.rename(temporary, path)
        return digest


class _Restorer:
    """One walk over saved entries.

    Attributes:
        children: The entries by the prefix of their directory, and by name.
    """

    def __init__(self, saved: str, pack: BinaryIO, origin: str, location: str) -> None:
        self.children = defaultdict[str, dict[str, _Entry]](dict)
        self._pack = pack
        self._blobs = os.path.join(saved, _BLOBS)
        self._origin = origin
        self._location = location

    def merge_directory(self, directory: int, prefix: str) -> None:
        """Add entries to a directory of the run."""
        for name, entry in self.children[prefix].items():
            mode = _read_mode(name, directory)
            if stat.S_ISDIR(mode) and stat.S_ISDIR(entry.mode):
                with _open_directory(name, directory) as child:
                    self.merge_directory(child, f"{prefix}{name}/")
                continue
            if mode:
                delete_entry(name, directory)
            self._create_entry(directory, name, prefix, entry)

    def _create_entry(self, directory: int, name: str, prefix: str, entry: _Entry) -> None:
        if stat.S_ISREG(entry.mode):
            self._create_file(directory, name, entry)
        elif stat.S_ISLNK(entry.mode):
            os.symlink(entry.content.replace(self._origin, self._location), name, dir_fd=directory)
            times = (entry.mtime_ns, entry.mtime_ns)
            os.utime(name, ns=times, dir_fd=directory, follow_symlinks=False)
        else:
            os.mkdir(name, dir_fd=directory)
            with _open_directory(name, directory) as child:
                self.merge_directory(child, f"{prefix}{name}/")
                _set_metadata(child, entry)

    def _create_file(self, directory: int, name: str, entry: _Entry) -> None:
        if entry.position is None:
            with open(f"{self._blobs}/{entry.content}", "rb", buffering=0) as blob:
                _require_size(entry, os.fstat(blob.fileno()).st_size)
                target = clone_file(blob.fileno(), name, directory)
        else:
            target = os.open(name, CREATE_FLAGS, 0o600, dir_fd=directory)
        try:
            if entry.position is None:
                for offset in entry.offsets:
                    os.lseek(target, offset, os.SEEK_SET)
                    write_chunks(target, [os.fsencode(self._location)])
            else:
                write_chunks(target, [self._read_packed(entry)])
            _set_metadata(target, entry)
        finally:
            os.close(target)

    def _read_packed(self, entry: _Entry) -> bytes:
        """Return the content that a small file must have at this location."""
        self._pack.seek(entry.position or 0)
        content = self._pack.read(entry.size)
        _require_size(entry, len(content))
        if entry.offsets:
            return content.replace(os.fsencode(self._origin), os.fsencode(self._location))
        return content


def _require_size(entry: _Entry, size: int) -> None:
    # Saved files are not flushed, so a power failure can have truncated them.
    if size != entry.size:
        raise CopyError("the saved files are damaged")


def _set_metadata(descriptor: int, entry: _Entry) -> None:
    set_file_mode(descriptor, stat.S_IMODE(entry.mode))
    os.utime(descriptor, ns=(entry.mtime_ns, entry.mtime_ns))


@contextmanager
def _report_errors(verb: str) -> Iterator[None]:
    if not HAS_PERMISSION_BITS:
        raise NotRelocatableError("the prepared environment cannot be reused on Windows")
    try:
        yield
    except (OSError, json.JSONDecodeError) as error:
        raise CopyError(f"cannot {verb} the prepared environment ({error})") from error


@contextmanager
def _open_directory(name: str, parent: int | None = None) -> Iterator[int]:
    descriptor = open_accessible_directory(name, parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _name_location(parent: str) -> str:
    return "/".join(Path(parent).parts[-2:])


def add_parent_paths(paths: Iterable[str]) -> set[str]:
    """Return relative paths together with all directories above them."""
    combined: set[str] = set()
    for path in paths:
        ancestor = path
        while ancestor and ancestor not in combined:
            combined.add(ancestor)
            ancestor = ancestor.rpartition("/")[0]
    return combined


def _read_mode(name: str, directory: int) -> int:
    """Return the type and permissions of an entry, or 0 if it does not exist."""
    try:
        return os.stat(name, dir_fd=directory, follow_symlinks=False).st_mode
    except FileNotFoundError:
        return 0


def _hash_file(descriptor: int, size: int) -> str:
    digest = hashlib.sha256()
    for chunk in read_chunks(descriptor, size):
        digest.update(chunk)
    return digest.hexdigest()
