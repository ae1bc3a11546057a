"""The `Share` backend for a directory on a local disk, NFS, SMB or a synchronized folder.

It follows SHARE-1 to SHARE-15. Every operation resolves its path from the root again and keeps no
handle open.

For a network drive, `soma_registry.drive` wraps it and calls it from several threads.

All writes go through `write_chunks`. If writing, syncing or closing fails, the file is not renamed,
because that would publish corrupt data. A drive that does not support syncing is tolerated, and
`peer doctor` reports it.

Windows cannot replace or remove an open file, so those calls are retried a few times within
milliseconds. A read is retried once after a stale NFS handle. All other retries are left to the
next tick, and callers guard against a hung drive.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from time import sleep

from soma_protocol.errors import OversizedError, ShareError, ShareUnavailableError
from soma_registry.filesystem import (
    DENIED_ERRNOS,
    SPECIAL_FILE_ERRNOS,
    DirectoryHandle,
    PathResolver,
    SharedLookups,
    add_folder_permissions,
    is_writable,
    list_visible_names,
    make_world_readable,
    may_be_in_use,
    open_folder,
    read_file_at,
    read_range_at,
    scan_names,
    translate_os_error,
    translating_os_errors,
)
from soma_registry.interface import (
    Entry,
    Rank,
    check_entry_name,
    check_folder,
    check_path,
    content_digest,
    split_path,
)
from soma_registry.platform import (
    REPLACE_RETRY_DELAYS_S,
    SAFE_OPEN_FLAGS,
    SUPPORTS_DIR_FD,
    SYNC_ACCESS_MODE,
    UNSUPPORTED_ERRNOS,
    is_folder,
    is_sharing_violation,
    start_writeback,
    sync_file,
)

MAX_REMOVED_ENTRIES = 10_000  # Per call.
MAX_REMOVE_DEPTH = 32
_NOT_EMPTY_ERRNOS = (errno.ENOTEMPTY, errno.EEXIST)
_TEMPORARY_NAME_ATTEMPTS = 4
_RETRY_DELAYS_S = (0.001, 0.004, 0.016)

_WRITE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | SAFE_OPEN_FLAGS
_SYNC_FLAGS = SYNC_ACCESS_MODE | SAFE_OPEN_FLAGS


def _ignore_progress() -> None:
    """Discard a progress notification."""


class FolderShare:
    """A `Share` backed by a directory in the file system.

    Attributes:
        on_progress: Called for each entry of a long operation, since 100,000 entries can take
            minutes.
    """

    def __init__(
        self,
        root: str,
        writer: str,
        nonce: Callable[[], str],
        *,
        is_remote: bool = False,
    ) -> None:
        """Open the shared folder in an existing directory, without accessing it yet.

        Args:
            root: The directory.
            writer: The first part of temporary file names, `.<writer>.<nonce>`. It must be a safe
                name.
            nonce: Returns a new safe name on each call.
            is_remote: Whether a file server has the directory.
        """
        self._is_remote = is_remote
        self._lookups = SharedLookups() if is_remote else None
        self.root = os.path.abspath(root)
        self._writer = writer
        self._nonce = nonce
        self.on_progress: Callable[[], object] = _ignore_progress
        self.by_descriptor = SUPPORTS_DIR_FD

    @classmethod
    def create(cls, root: str, writer: str, nonce: Callable[[], str]) -> FolderShare:
        """Create the root directory if needed, and open it. Nothing else creates a root.

        Args:
            root: The directory, whose parent must exist.
            writer: The first part of temporary file names.
            nonce: Returns a new safe name on each call.
        """
        try:
            os.mkdir(root, 0o755)
            # The creator's umask could otherwise lock out other users.
            add_folder_permissions(DirectoryHandle(None, f"{root}/"), 0o755)
        except FileExistsError:
            pass
        except OSError as error:
            raise translate_os_error(error, root) from error
        return cls(root, writer, nonce)

    def read(self, path: str, bytes_max: int) -> bytes:
        """Read a whole file, retrying once after a stale NFS handle; see `Share.read`."""
        *folders, name = check_path(path)
        try:
            return self._resolve_and_read(path, folders, name, bytes_max)
        except OSError as error:
            if error.errno != errno.ESTALE:
                raise translate_os_error(error, path) from error
        with translating_os_errors(path):
            return self._resolve_and_read(path, folders, name, bytes_max)

    def read_range(self, path: str, offset: int, bytes_max: int) -> bytes:
        """Read a byte range of a file; see `Share.read_range`."""
        *folders, name = check_path(path)
        with translating_os_errors(path), self._new_resolver() as resolver:
            directory = resolver.resolve(folders)
            return self._retry_while_in_use(
                lambda: read_range_at(directory, name, path, offset, bytes_max)
            )

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        """Read several files, returning None for unchanged ones; see `Share.read_many`."""
        digests = [None] * len(paths) if known is None else known
        requests = list(zip(paths, map(split_path, paths), digests, strict=True))
        results: list[bytes | ShareError | None] = []
        try:
            with self._new_resolver() as resolver:
                for path, (*folders, name), known_digest in requests:
                    # An open can block for half a minute while the server waits for another client.
                    self.on_progress()
                    try:
                        data = read_file_at(resolver.resolve(folders), name, path, bytes_max)
                        is_known = known_digest is not None and content_digest(data) == known_digest
                        results.append(None if is_known else data)
                    except ShareError as error:
                        results.append(error)
                    except OSError as error:
                        results.append(self._retry_read(error, path, bytes_max))
        except ShareError as error:  # The root is unavailable.
            return [error] * len(paths)
        return results

    def list_entries(self, folder: str, names_max: int, rank: Rank | None = None) -> list[Entry]:
        """List a folder's names with their file sizes; see `Share.list_entries`."""
        parts = check_folder(folder)
        with translating_os_errors(folder), self._new_resolver() as resolver:
            directory = resolver.resolve(parts)
            entries: list[Entry] = []
            for name in list_visible_names(directory, names_max, rank, self.on_progress):
                self.on_progress()
                with suppress(FileNotFoundError):
                    status = os.lstat(directory.prefix + name, dir_fd=directory.fd)
                    is_regular = stat.S_ISREG(status.st_mode)
                    entries.append(Entry(name, status.st_size if is_regular else None))
            return entries

    def list_names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        """List the names in a folder; see `Share.list_names`."""
        parts = check_folder(folder)
        with translating_os_errors(folder), self._new_resolver() as resolver:
            return list_visible_names(resolver.resolve(parts), names_max, rank, self.on_progress)

    def write(self, path: str, data: bytes) -> None:
        """Create or replace a file atomically; see `Share.write`."""
        self.write_chunks(path, (data,))

    def write_chunks(self, path: str, parts: Iterable[bytes]) -> None:
        """Write chunks to a temporary file, sync it and rename it; see `Share.write_chunks`."""
        *folders, name = check_path(path)
        with translating_os_errors(path), self._new_resolver() as resolver:
            directory = resolver.resolve(folders)
            temporary = self._write_temporary(directory, parts)
            try:
                self._rename(directory, temporary, name)
            except BaseException as error:
                self._discard_temporary(directory, temporary)
                # The folder exists, so another process removed the file.
                if isinstance(error, FileNotFoundError):
                    raise ShareUnavailableError(
                        f"{path}: the temporary file disappeared", "the next tick will retry"
                    ) from error
                raise
            # A POSIX client of NFS or SMB would not pass on the sync of a file that it only reads.
            if not (self._is_remote and self.by_descriptor):
                self._sync_renamed_file(directory, name)
            self._sync_folder(directory)

    def remove(self, path: str) -> None:
        """Remove a file, link or whole folder; see `Share.remove`."""
        *folders, name = check_path(path)
        with translating_os_errors(path), self._new_resolver() as resolver:
            self._remove_entry(resolver, folders, name, MAX_REMOVED_ENTRIES)

    def remove_many(self, folder: str, names: Sequence[str]) -> int:
        """Remove several entries of a folder and count them; see `Share.remove_many`."""
        parts = check_folder(folder)
        for name in names:
            check_entry_name(name)
        removed = 0
        entry_budget = MAX_REMOVED_ENTRIES
        with translating_os_errors(folder), self._new_resolver() as resolver:
            resolver.resolve(parts)  # A missing folder raises, unlike a failure on a single entry.
            for name in names:
                self.on_progress()
                try:
                    entry_budget = self._remove_entry(resolver, parts, name, entry_budget)
                except OSError:
                    continue
                except OversizedError:
                    break
                removed += 1
        return removed

    def make_folder(self, path: str, shared: bool = False) -> None:
        """Create a folder and its missing parents; see `Share.make_folder`."""
        parts = check_path(path)
        with translating_os_errors(path), self._new_resolver() as resolver:
            for depth, name in enumerate(parts):
                directory = resolver.resolve(parts[:depth])
                is_last = depth == len(parts) - 1
                try:
                    os.mkdir(directory.prefix + name, 0o755, dir_fd=directory.fd)
                    created = True
                except FileExistsError:
                    created = False
                if created:
                    self._sync_folder(directory)
                if created or is_last:
                    add_folder_permissions(
                        resolver.resolve(parts[: depth + 1]),
                        0o1777 if shared and is_last else 0o755,
                    )

    def set_aside(self, path: str) -> None:
        """Give an entry a hidden name. Its parent's owner can, even if it is another account's."""
        *folders, name = check_path(path)
        with translating_os_errors(path), self._new_resolver() as resolver:
            self._rename(resolver.resolve(folders), name, f".{name}.old-{self._nonce()}")

    def _new_resolver(self) -> PathResolver:
        return PathResolver(self.root, self.by_descriptor, self._lookups)

    def _resolve_and_read(self, path: str, folders: list[str], name: str, bytes_max: int) -> bytes:
        with self._new_resolver() as resolver:
            directory = resolver.resolve(folders)
            return self._retry_while_in_use(lambda: read_file_at(directory, name, path, bytes_max))

    def _retry_read(self, error: OSError, path: str, bytes_max: int) -> bytes | ShareError:
        """Retry a failed read if the error is transient, and return the content or the error."""
        if error.errno != errno.ESTALE and not is_sharing_violation(error):
            return translate_os_error(error, path)
        try:
            self.on_progress()
            return self.read(path, bytes_max)
        except ShareError as retry_error:
            return retry_error

    def _write_temporary(self, directory: DirectoryHandle, parts: Iterable[bytes]) -> str:
        """Write and sync a new temporary file, and return its name."""
        fd, temporary = self._open_temporary(directory)
        try:
            try:
                make_world_readable(fd)
                for part in parts:
                    self.on_progress()
                    unwritten = memoryview(part)
                    while unwritten:
                        unwritten = unwritten[os.write(fd, unwritten) :]
                    start_writeback(fd, len(part))
                self._sync(fd)
            finally:
                os.close(fd)  # NFS and quota errors may be reported only on close.
        except BaseException:  # Remove the partial file on an interrupt too.
            self._discard_temporary(directory, temporary)
            raise
        return temporary

    def _open_temporary(self, directory: DirectoryHandle) -> tuple[int, str]:
        for _ in range(_TEMPORARY_NAME_ATTEMPTS - 1):
            # A name can be taken by a killed process's leftover, or by an attacker.
            with suppress(FileExistsError):
                return self._create_temporary(directory)
        return self._create_temporary(directory)

    def _create_temporary(self, directory: DirectoryHandle) -> tuple[int, str]:
        [name] = check_path(f".{self._writer}.{self._nonce()}")
        return os.open(directory.prefix + name, _WRITE_FLAGS, 0o644, dir_fd=directory.fd), name

    def _rename(self, directory: DirectoryHandle, temporary: str, name: str) -> None:
        source = directory.prefix + temporary
        target = directory.prefix + name
        try:
            self._retry_while_in_use(
                lambda: os.replace(
                    source, target, src_dir_fd=directory.fd, dst_dir_fd=directory.fd
                ),
                self._make_in_use_check(directory),
                _iter_rename_delays_s(directory, target),
            )
        except PermissionError:  # Windows raises this if the target is a folder.
            with suppress(FileNotFoundError):
                if is_folder(os.lstat(target, dir_fd=directory.fd)):
                    raise IsADirectoryError(errno.EISDIR, "is a folder") from None
            raise

    def _sync_renamed_file(self, directory: DirectoryHandle, name: str) -> None:
        """Sync the file under its final name, or vfat would lose it in a power cut."""
        try:
            fd = os.open(directory.prefix + name, _SYNC_FLAGS, dir_fd=directory.fd)
        except OSError as error:
            # The recipient has already removed the file, or another process has replaced it.
            if error.errno in (errno.ENOENT, *SPECIAL_FILE_ERRNOS, *DENIED_ERRNOS):
                return
            raise
        try:
            self._sync(fd)
        finally:
            os.close(fd)

    def _sync_folder(self, directory: DirectoryHandle) -> None:
        fd = open_folder(directory)
        if fd is None:
            return
        try:
            self._sync(fd)
        finally:
            os.close(fd)

    def _sync(self, fd: int) -> None:
        try:
            sync_file(fd)
        except OSError as error:
            if error.errno not in UNSUPPORTED_ERRNOS:
                raise

    def _discard_temporary(self, directory: DirectoryHandle, temporary: str) -> None:
        """Remove a temporary file after a failure, without masking that failure."""
        with suppress(OSError):
            self._retry_while_in_use(
                lambda: os.unlink(directory.prefix + temporary, dir_fd=directory.fd),
                self._make_in_use_check(directory),
            )

    def _remove_entry(
        self, resolver: PathResolver, folders: list[str], name: str, entry_budget: int
    ) -> int:
        """Remove a file or folder, and return how many more nested entries may be removed."""
        directory = resolver.resolve(folders)
        parts = [*folders, name]
        if not is_folder(os.lstat(directory.prefix + name, dir_fd=directory.fd)):
            self._retry_while_in_use(
                lambda: os.unlink(directory.prefix + name, dir_fd=directory.fd),
                self._make_in_use_check(directory),
            )
            return entry_budget
        while True:  # Repeat if deeply nested folders were moved up.
            previous_budget = entry_budget
            entry_budget = self._empty_folder(resolver, parts, entry_budget, len(parts))
            directory = resolver.resolve(folders)
            try:
                rmdir = partial(os.rmdir, directory.prefix + name, dir_fd=directory.fd)
                self._retry_while_in_use(rmdir, self._make_in_use_check(directory))
            except OSError as error:
                if error.errno not in _NOT_EMPTY_ERRNOS or previous_budget == entry_budget:
                    raise
            else:
                return entry_budget

    def _empty_folder(
        self, resolver: PathResolver, parts: list[str], entry_budget: int, top_depth: int
    ) -> int:
        """Empty a folder without following links, and return the remaining entry budget.

        Folders that are nested too deeply are moved up into the one at `top_depth` for another
        pass.
        """
        directory = resolver.resolve(parts)
        names = list(islice(scan_names(directory), entry_budget + 1))
        too_many = len(names) > entry_budget
        names = names[:entry_budget]
        entry_budget -= len(names)
        for name in names:
            self.on_progress()
            directory = resolver.resolve(parts)
            with suppress(FileNotFoundError):
                entry_path = directory.prefix + name
                if not is_folder(os.lstat(entry_path, dir_fd=directory.fd)):
                    os.unlink(entry_path, dir_fd=directory.fd)
                elif len(parts) - top_depth >= MAX_REMOVE_DEPTH:
                    top = resolver.get_ancestor(top_depth)
                    target = f"{top.prefix}.{self._writer}.{self._nonce()}"
                    os.rename(entry_path, target, src_dir_fd=directory.fd, dst_dir_fd=top.fd)
                else:
                    entry_budget = self._empty_folder(
                        resolver, [*parts, name], entry_budget, top_depth
                    )
                    directory = resolver.resolve(parts)
                    os.rmdir(entry_path, dir_fd=directory.fd)
        if too_many:
            raise OversizedError(
                "too many entries to remove at once", "try again", path="/".join(parts)
            )
        return entry_budget

    def _make_in_use_check(self, directory: DirectoryHandle) -> Callable[[OSError], bool]:
        """Return a predicate that tells an in-use error from a lack of write permission."""
        return lambda error: may_be_in_use(error) and is_writable(directory)

    def _retry_while_in_use[T](
        self,
        action: Callable[[], T],
        is_in_use: Callable[[OSError], bool] = is_sharing_violation,
        delays_s: Iterable[float] = _RETRY_DELAYS_S,
    ) -> T:
        """Run an action, retrying a few times while another process may have the file open."""
        remaining_delays_s = iter(delays_s)
        while True:
            try:
                return action()
            except OSError as error:
                if not is_in_use(error) or (seconds := next(remaining_delays_s, None)) is None:
                    raise
            sleep(seconds)


def _iter_rename_delays_s(directory: DirectoryHandle, target: str) -> Iterator[float]:
    """Yield the waits between attempts to rename, which are longer if a reader may be the cause."""
    try:
        replaces_file = stat.S_ISREG(os.lstat(target, dir_fd=directory.fd).st_mode)
    except OSError:
        replaces_file = False
    yield from REPLACE_RETRY_DELAYS_S if replaces_file else _RETRY_DELAYS_S
