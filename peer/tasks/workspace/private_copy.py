"""Save the files that setup has left, and give each run a private copy of them.

Saved files are a manifest, a *pack* with the content of all small files, and a blob for each larger
one, which can be cloned. They include no link or name that setup has chosen. The directories of a
run are hostile: every step in them is relative to an open directory and follows no link.

Tools record absolute paths, as in the scripts of a virtual environment. The paths of two runs
differ only in their *location*, `checks/SLOT` or `tasks/ID`, and all locations have the same
length. A copy can therefore overwrite the location wherever it occurs, even in binary files.

Creating and deleting files costs several times as much as reading them. A used copy is therefore
kept as a *spare*, and the next run takes its directories. Nothing in a spare is trusted: a file
stays only if it has the saved content and metadata, and everything else is deleted.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import stat
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import BinaryIO, NamedTuple

from peer.core.task_paths import WORKSPACE
from peer.platform.cloning import (
    CREATE_FLAGS,
    clone_file,
    has_custom_attributes,
    read_chunks,
    write_chunks,
)
from peer.platform.deletion import delete_entry, delete_tree, open_accessible_directory
from peer.platform.files import HAS_PERMISSION_BITS, SAFE_OPEN_FLAGS, set_file_mode
from peer.sandbox.launch import HAS_BUBBLEWRAP
from soma_protocol.errors import SomaError

MAX_ENTRIES = 1_000_000
MAX_DEPTH = 64  # Directories. Each needs two descriptors, and macOS allows 256 by default.
MAX_TOTAL_BYTES = 64 << 30  # Including holes.
MAX_MANIFEST_BYTES = 256 << 20
MAX_PACKED_BYTES = 32 << 10  # Per file. Cloning a smaller one saves little.
MAX_SPARES = 4  # Per repository, for checks and for agents each.
# Only the sandbox of Linux is certain to end every process that could still write to a used copy.
CAN_RECYCLE = HAS_BUBBLEWRAP

_MANIFEST = "manifest.json"
_PACK = "pack"
_BLOBS = "blobs"
# These are next to a checkout.
_HOME = f"{WORKSPACE}.home"
_SPARE = f"{WORKSPACE}.spare"
_POOL_FILE = f"{WORKSPACE}.pool"  # Names the directory to which the copy returns as a spare.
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
    spares: str = "",
) -> None:
    """Save files, links and directories of a run. FIFOs, sockets and devices are left out.

    Args:
        parent: The trusted directory that holds the run's checkout and HOME.
        paths: The paths to save with everything below them, relative to `parent`.
        target: The directory for the saved files. The caller deletes it after a failure.
        is_confined: Whether the run had a sandbox, out of which a hard link must not lead.
        spares: As for `restore_files`. The originals are the first copy to be recycled.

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
        if spares and CAN_RECYCLE:
            _join_pool(spares, parent)


def restore_files(
    saved: str,
    parent: str,
    *,
    spares: str = "",
    select: Callable[[str], bool] = lambda path: True,
) -> None:
    """Add a private copy of saved files to the directories of a run, replacing those in the way.

    Args:
        saved: The directory that `save_files` has filled.
        parent: The trusted directory that holds the run's checkout and HOME.
        spares: The repository's directory for used copies, or "" not to recycle any.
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
            _take_spare(spares, parent) as spare,
            _open_directory(parent) as directory,
        ):
            restorer = _Restorer(saved, pack, origin, location)
            selected = add_parent_paths(filter(select, entries))
            for path in filter(selected.__contains__, entries):  # In the order of the pack.
                head, separator, name = path.rpartition("/")
                restorer.children[head + separator][name] = _Entry._make(entries[path])
            restorer.merge_directory(directory, spare, "")


def is_recyclable(parent: str) -> bool:
    """Return whether a run's directories hold a private copy that another run could use."""
    return os.path.exists(os.path.join(parent, _POOL_FILE))


def list_saved_digests(saved: str) -> set[str]:
    """Return the SHA-256 of each file that `save_files` has put into a directory."""
    entries = json.loads(Path(saved, _MANIFEST).read_bytes())[2]
    return {_Entry(*fields).content for fields in entries.values()}


def recycle_copy(parent: str) -> None:
    """Move a run's checkout and HOME away as a spare, if they hold a private copy.

    All processes of the run must have ended. The caller deletes whatever remains.
    """
    spare = os.path.join(parent, _SPARE)
    with suppress(OSError):
        pool = os.fsdecode(Path(parent, _POOL_FILE).read_bytes())
        os.unlink(os.path.join(parent, _POOL_FILE))
        os.makedirs(pool, 0o700, exist_ok=True)
        os.mkdir(spare, 0o700)
        for name in (WORKSPACE, _HOME):
            with suppress(OSError):
                os.rename(os.path.join(parent, name), os.path.join(spare, name))
        _rename_first((spare, path) for path in _list_spare_paths(pool))
    with suppress(OSError):
        delete_tree(spare)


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

    def merge_directory(self, directory: int, spare: int | None, prefix: str) -> None:
        """Add entries to a directory of the run, taking missing subdirectories from a spare."""
        for name, entry in self.children[prefix].items():
            path = prefix + name
            mode = _read_mode(name, directory)
            has_spare = spare is not None and stat.S_ISDIR(_read_mode(name, spare))
            if stat.S_ISDIR(mode) and stat.S_ISDIR(entry.mode):
                with (
                    _open_directory(name, directory) as child,
                    _open_directory(name, spare) if has_spare else nullcontext() as spare_child,
                ):
                    self.merge_directory(child, spare_child, f"{path}/")
                continue
            if mode:
                delete_entry(name, directory)
            if has_spare:
                with suppress(OSError):
                    os.rename(name, name, src_dir_fd=spare, dst_dir_fd=directory)
            exists = bool(_read_mode(name, directory))
            self._restore_entry(directory, name, prefix, entry, exists=exists)

    def _restore_entry(
        self, directory: int, name: str, prefix: str, entry: _Entry, *, exists: bool
    ) -> None:
        """Make an entry equal to the saved one."""
        if exists:
            if self._reuse_entry(directory, name, prefix, entry):
                return
            delete_entry(name, directory)
        if stat.S_ISREG(entry.mode):
            self._create_file(directory, name, entry)
        elif stat.S_ISLNK(entry.mode):
            os.symlink(entry.content.replace(self._origin, self._location), name, dir_fd=directory)
            times = (entry.mtime_ns, entry.mtime_ns)
            os.utime(name, ns=times, dir_fd=directory, follow_symlinks=False)
        else:
            os.mkdir(name, dir_fd=directory)
            with _open_directory(name, directory) as child:
                self._restore_directory(child, f"{prefix}{name}/", entry)

    def _reuse_entry(self, directory: int, name: str, prefix: str, entry: _Entry) -> bool:
        """Compare a spare's file or repair its directory, and return whether it can stay."""
        try:
            descriptor = os.open(name, os.O_RDONLY | SAFE_OPEN_FLAGS, dir_fd=directory)
        except OSError:
            return False
        try:
            status = os.fstat(descriptor)
            if status.st_mode != entry.mode or has_custom_attributes(descriptor):
                return False
            if stat.S_ISDIR(entry.mode):
                self._restore_directory(descriptor, f"{prefix}{name}/", entry)
                return True
            metadata = (status.st_nlink, status.st_size, status.st_mtime_ns)
            if metadata != (1, entry.size, entry.mtime_ns):
                return False
            if entry.position is None:
                is_moved = entry.offsets and self._location != self._origin
                return not is_moved and _hash_file(descriptor, entry.size) == entry.content
            return os.read(descriptor, entry.size) == self._read_packed(entry)
        finally:
            os.close(descriptor)

    def _restore_directory(self, directory: int, prefix: str, entry: _Entry) -> None:
        children = self.children[prefix]
        names = set(os.listdir(directory))
        for name in names - children.keys():
            delete_entry(name, directory)
        for name, child in children.items():
            self._restore_entry(directory, name, prefix, child, exists=name in names)
        status = os.fstat(directory)
        if (status.st_mode, status.st_mtime_ns) != (entry.mode, entry.mtime_ns):
            _set_metadata(directory, entry)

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
def _take_spare(spares: str, parent: str) -> Iterator[int | None]:
    """Yield the descriptor of a spare, if there is one, and delete its remains afterwards."""
    if not (spares and CAN_RECYCLE):
        yield None
        return
    pool = _join_pool(spares, parent)
    spare = os.path.join(parent, _SPARE)
    delete_tree(spare)
    has_spare = _rename_first((path, spare) for path in _list_spare_paths(pool))
    try:
        with _open_directory(spare) if has_spare else nullcontext() as descriptor:
            yield descriptor
    finally:
        delete_tree(spare)


def _join_pool(spares: str, parent: str) -> str:
    """Record and return the directory that gets a run's copy when the run is over."""
    # A check never gets a directory that an agent's program has had open.
    pool = os.path.join(spares, os.path.dirname(_name_location(parent)))
    Path(parent, _POOL_FILE).write_bytes(os.fsencode(pool))
    return pool


def _list_spare_paths(pool: str) -> list[str]:
    return [os.path.join(pool, str(number)) for number in range(MAX_SPARES)]


def _rename_first(moves: Iterable[tuple[str, str]]) -> bool:
    """Try renames until one succeeds, and return whether one did."""
    for source, target in moves:
        with suppress(OSError):
            os.rename(source, target)
            return True
    return False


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
