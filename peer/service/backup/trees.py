"""Turn directories that agents are changing into the entries of a tar archive, and back.

No symbolic link is followed, and only regular files are read (BACKUP-4). Entries are streamed, so
memory does not grow with the files' sizes. A function that leaves something out records it.
"""

from __future__ import annotations

import errno
import os
import stat
import tarfile
from collections import Counter
from collections.abc import Callable, Container, Iterator, Mapping
from contextlib import ExitStack, suppress
from typing import IO

from peer.home.clock import sleep_ms
from peer.home.text import format_count
from peer.platform.files import is_folder, set_file_mode, set_file_time, sync_file
from peer.platform.sqlite_files import (
    COMPANION_SUFFIXES,
    is_database,
    try_copying_database,
)
from peer.platform.untrusted_trees import OpenDirectory, open_parent, open_tree

END_OF_ARCHIVE = bytes(2 * tarfile.BLOCKSIZE)
_CHUNK_BYTES = 1 << 20
_HOLE = bytes(_CHUNK_BYTES)
_MAX_DEPTH = 100
_MAX_LISTINGS = 3
_MAX_HOLE_BYTES = 1 << 30
_DATABASE_ATTEMPTS = 5
_DATABASE_RETRY_MS = 100

_SPECIAL = "left out, as sockets, pipes or devices"
_VANISHED = "deleted during the backup"
_SECRET = "left out, as hard links to keys or logins"
_SPARSE = "left out, as huge files that are mostly holes"
_CHANGED = "changed while being read, and may be inconsistent"
_LINK = "left out, as symbolic links in the home"
_HARMLESS = (_SPECIAL, _VANISHED, _SECRET, _CHANGED)


class Omissions:
    """The entries that an archive lacks, counted by reason."""

    def __init__(self) -> None:
        self._counts = Counter[str]()
        self._examples: dict[str, str] = {}

    def add(self, reason: str, path: str) -> None:
        """Record an entry, given its absolute path."""
        self._counts[reason] += 1
        self._examples.setdefault(reason, os.fsencode(path).decode(errors="backslashreplace"))

    def add_error(self, error: OSError, path: str) -> None:
        """Record an entry that could not be read."""
        is_gone = isinstance(error, FileNotFoundError)
        self.add(_VANISHED if is_gone else f"left out ({error.strerror})", path)

    def describe(self) -> list[str]:
        """Return a sentence for each reason."""
        return list(map(self._describe, self._counts))

    def describe_failures(self) -> list[str]:
        """Return the sentences about the missing entries that the user can expect in a backup."""
        return [self._describe(reason) for reason in self._counts if reason not in _HARMLESS]

    def _describe(self, reason: str) -> str:
        count = self._counts[reason]
        others = f" and {format_count(count - 1, 'other')}" if count > 1 else ""
        return f"{reason}: {self._examples[reason]}{others}"


def pack_bytes(name: str, data: bytes) -> bytes:
    """Return the entry of a private file."""
    member = tarfile.TarInfo(name)
    member.size, member.mode = len(data), 0o600
    return member.tobuf() + data + bytes(-len(data) % tarfile.BLOCKSIZE)


class TreePacker:
    """Yields the entries of one directory.

    Attributes:
        is_excluded: Tells by a relative path and its status whether to skip an entry unreported.
        list_secrets: Returns the inodes on a device to which no hard link may be stored.
        substitutes: By relative path, the private files to store in place of some entries.
        min_link_depth: For a home, the depth from which symbolic links are stored.
    """

    def __init__(self, root: str, prefix: str, scratch: str, omissions: Omissions) -> None:
        """Prepare to store `root` under the name `prefix`, with `scratch` for private copies."""
        self._root, self._prefix = root, prefix
        self._scratch, self._omissions = scratch, omissions
        self.is_excluded: Callable[[str, os.stat_result], bool] = lambda path, status: False
        self.list_secrets: Callable[[int], Container[int]] = lambda device: ()
        self.substitutes: Mapping[str, str] = {}
        self.min_link_depth = 0

    def pack(self) -> Iterator[bytes]:
        """Yield the entries, or raise `OSError` if the root or a private copy cannot be used."""
        for path, substitute in self.substitutes.items():
            with open(substitute, "rb") as file:
                yield from self._pack_content(path, file, os.fstat(file.fileno()))
        with open_tree(self._root) as root:
            yield from self._pack_directory(root, "")

    def _omit(self, reason: str | OSError, path: str) -> None:
        location = os.path.join(self._root, path)
        if isinstance(reason, OSError):
            self._omissions.add_error(reason, location)
        else:
            self._omissions.add(reason, location)

    def _pack_directory(self, directory: OpenDirectory, prefix: str) -> Iterator[bytes]:
        done: set[str] = set()
        # A file that is renamed meanwhile, or that git repacks, has a new name in a later listing.
        for _ in range(_MAX_LISTINGS):
            names = {entry.name for entry in directory.scan()} - done
            # git's references come before their objects, and a database before its log.
            for name in sorted(names, key=lambda name: (name.startswith("objects"), name)):
                if name not in done:
                    done.add(name)
                    yield from self._pack_entry(directory, name, prefix + name, done)

    def _pack_entry(
        self, directory: OpenDirectory, name: str, path: str, done: set[str]
    ) -> Iterator[bytes]:
        if path in self.substitutes:
            done.update(name + suffix for suffix in COMPANION_SUFFIXES)
            return
        try:
            if (status := directory.find_status(name)) is None:
                self._omit(_VANISHED, path)
            elif self.is_excluded(path, status):
                return
            elif is_folder(status):
                if path.count("/") >= _MAX_DEPTH:
                    raise OSError(errno.ELOOP, f"nested over {_MAX_DEPTH} deep")
                with directory.enter(name) as child:
                    yield self._build_header(path, status, tarfile.DIRTYPE)
                    yield from self._pack_directory(child, f"{path}/")
            elif stat.S_ISLNK(status.st_mode) and path.count("/") + 1 < self.min_link_depth:
                self._omit(_LINK, path)
            elif stat.S_ISLNK(status.st_mode):
                target = os.fsdecode(directory.read(name, 0))
                yield self._build_header(path, status, tarfile.SYMTYPE, target=target)
            elif not stat.S_ISREG(status.st_mode):
                self._omit(_SPECIAL, path)
            else:
                yield from self._pack_file(directory, name, path, done)
        except OSError as error:
            self._omit(error, path)

    def _pack_file(
        self, directory: OpenDirectory, name: str, path: str, done: set[str]
    ) -> Iterator[bytes]:
        with directory.open_file(name) as file:
            status = os.fstat(file.fileno())
            stored_bytes = 512 * getattr(status, "st_blocks", status.st_size)
            companions = {name + suffix for suffix in COMPANION_SUFFIXES}
            if status.st_nlink > 1 and status.st_ino in self.list_secrets(status.st_dev):
                self._omit(_SECRET, path)
            elif status.st_size > _MAX_HOLE_BYTES + 100 * stored_bytes:
                self._omit(_SPARSE, path)
            elif not is_database(file):
                yield from self._pack_content(path, file, status)
            elif done.isdisjoint(companions):
                done.update(companions)
                yield from self._pack_database(directory, name, path, file)
            else:  # Its log is stored already, and a restore refuses a second entry of one name.
                self._omit(_CHANGED, path)
                yield from self._pack_content(path, file, status)

    def _pack_database(
        self, directory: OpenDirectory, name: str, path: str, file: IO[bytes]
    ) -> Iterator[bytes]:
        """Store a database with its log, from private copies, so that its writers wait little."""
        for _ in range(_DATABASE_ATTEMPTS):
            with ExitStack() as stack:
                if copies := try_copying_database(directory, name, file, self._scratch, stack):
                    for suffix, copy in copies.items():
                        status = os.fstat(copy.fileno())
                        yield from self._pack_content(path + suffix, copy, status, file)
                    return
            sleep_ms(_DATABASE_RETRY_MS)
        raise OSError(errno.EBUSY, "a program has locked the database, and keeps changing it")

    def _pack_content(
        self, path: str, file: IO[bytes], status: os.stat_result, original: IO[bytes] | None = None
    ) -> Iterator[bytes]:
        """Store a file up to its present size, with the mode and time of any `original`."""
        file.seek(0)
        chunk = file.read(min(status.st_size, _CHUNK_BYTES))
        size_bytes = status.st_size if len(chunk) == _CHUNK_BYTES else len(chunk)
        header_status = os.fstat(original.fileno()) if original else status
        yield self._build_header(path, header_status, tarfile.REGTYPE, size_bytes) + chunk
        failure: OSError | None = None
        for start in range(len(chunk), size_bytes, _CHUNK_BYTES):
            wanted_bytes = min(size_bytes - start, _CHUNK_BYTES)
            try:
                chunk = b"" if failure else file.read(wanted_bytes)
            except OSError as error:
                chunk, failure = b"", error
            yield chunk.ljust(wanted_bytes, b"\0")  # The header has promised this size.
        yield bytes(-size_bytes % tarfile.BLOCKSIZE)
        after = os.fstat(file.fileno())
        if failure:
            self._omit(f"stored only in part ({failure.strerror})", path)
        elif (after.st_size, after.st_mtime_ns) != (status.st_size, status.st_mtime_ns):
            self._omit(_CHANGED, path)

    def _build_header(
        self, path: str, status: os.stat_result, kind: bytes, size_bytes: int = 0, target: str = ""
    ) -> bytes:
        member = tarfile.TarInfo(f"{self._prefix}/{path}")
        member.type, member.size, member.linkname = kind, size_bytes, target
        member.mode, member.mtime = status.st_mode & 0o777, int(status.st_mtime)
        return member.tobuf()


def unpack_member(archive: tarfile.TarFile, member: tarfile.TarInfo, root: str, path: str) -> None:
    """Create a file, link or directory below `root`, without replacing or following anything.

    Args:
        archive: The archive, positioned at the member.
        member: A regular file, a symbolic link or a directory.
        root: A directory that only this process writes.
        path: The member's path relative to it.

    Raises:
        OSError: The path is taken, leaves `root` or has a link, or the disk refuses the write.
    """
    with open_parent(root, path, creates=True) as (parent, name):
        if member.isdir():
            with parent.enter(name, creates=True) as child:
                if child.descriptor is not None:
                    set_file_mode(child.descriptor, member.mode & 0o777 | stat.S_IRWXU)
        elif member.issym():
            parent.create_link(name, member.linkname)
        else:
            source = archive.extractfile(member)
            assert source is not None
            with parent.create_file(name) as file:
                while chunk := source.read(_CHUNK_BYTES):
                    if chunk == _HOLE:
                        file.seek(len(chunk), os.SEEK_CUR)
                    else:
                        file.write(chunk)
                file.truncate()
                file.flush()
                set_file_mode(file.fileno(), member.mode & 0o777)
                with suppress(OverflowError, ValueError):  # An agent can set any time.
                    set_file_time(file.fileno(), os.path.join(root, path), member.mtime)
                sync_file(file.fileno())
