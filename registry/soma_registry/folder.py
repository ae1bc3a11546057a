"""The adapter for a folder: local disk, NFS, SMB, a synchronised folder. Keeps SHARE-1 to SHARE-21.

Every operation walks from the root anew (`Walk`), opens, slurps, closes, and keeps no handle.
`place` is the one place where bytes get into a shared folder. A failed write, sync or close forbids
the rename: the rename would succeed and publish rubbish. "Sync is not supported" is no failure;
`probe` finds it out for `peer doctor`.
On Windows a file that somebody has open can be neither replaced nor removed, so those calls are
tried a few times, some milliseconds apart. A stale handle (NFS) is tried once more when reading.
Nothing else is tried again here: the next tick does that.
It does *not* interrupt a frozen drive: whoever calls has a deadline.
"""

from __future__ import annotations

import errno
import os
import stat
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import TypeVar

from soma_protocol.errors import OversizedError, ShareError, ShareUnavailableError
from soma_registry.filesystem import (
    DENIED_ERRNOS,
    SAFE_OPEN_FLAGS,
    SPECIAL_FILE_ERRNOS,
    SUPPORTS_DIR_FD,
    UNSUPPORTED_ERRNOS,
    DirectoryHandle,
    PathResolver,
    add_folder_permissions,
    is_folder,
    is_sharing_violation,
    is_writable,
    list_visible_names,
    make_world_readable,
    may_be_in_use,
    open_folder,
    read_file_at,
    read_range_at,
    read_unchecked,
    scan_names,
    start_writeback,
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

MAX_REMOVED_ENTRIES = 10_000  # in one call
MAX_REMOVE_DEPTH = 32
_NOT_EMPTY_ERRNOS = (errno.ENOTEMPTY, errno.EEXIST)
_TEMPORARY_NAME_ATTEMPTS = 4
_RETRY_DELAYS_S = (0.001, 0.004, 0.016)

_WRITE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | SAFE_OPEN_FLAGS
_SYNC_FLAGS = (os.O_RDWR if os.name == "nt" else os.O_RDONLY) | SAFE_OPEN_FLAGS

T = TypeVar("T")


def _ignore_progress() -> None:
    """Nobody waits."""


class FolderShare:
    """A shared folder that is a folder at `root`, which must exist (`create` makes one).

    `writer` and `nonce` make the names of temporaries, `.<writer>.<nonce>`: safe names both, the
    second a new one at each call. `pause` waits the given seconds. `moved` is called at each name
    of a long operation: on some drives 100,000 take minutes.
    """

    def __init__(
        self,
        root: str,
        writer: str,
        nonce: Callable[[], str],
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        self.root = os.path.abspath(root)
        self._writer = writer
        self._nonce = nonce
        self._sleep = sleep
        self.on_progress: Callable[[], object] = _ignore_progress
        self.by_descriptor = SUPPORTS_DIR_FD

    @classmethod
    def create(cls, root: str, writer: str, nonce: Callable[[], str]) -> FolderShare:
        """Make the root, if need be, in a folder that exists: the only way a root comes to be."""
        try:
            os.mkdir(root, 0o755)
            add_folder_permissions(
                DirectoryHandle(None, f"{root}/"), 0o755
            )  # else a founder's umask locks others out
        except FileExistsError:
            pass
        except OSError as error:
            raise translate_os_error(error, root) from error
        return cls(root, writer, nonce)

    def read(self, path: str, bytes_max: int) -> bytes:
        """See `Share.read`."""
        *folders, name = check_path(path)
        try:
            return self._resolve_and_read(path, folders, name, bytes_max)
        except OSError as error:
            if error.errno != errno.ESTALE:
                raise translate_os_error(error, path) from error
        with translating_os_errors(path):
            return self._resolve_and_read(path, folders, name, bytes_max)

    def read_range(self, path: str, offset: int, bytes_max: int) -> bytes:
        """See `Share.read_part`."""
        *folders, name = check_path(path)
        with translating_os_errors(path), self._new_resolver() as walk:
            spot = walk.resolve(folders)
            return self._retry_while_in_use(
                lambda: read_range_at(spot, name, path, offset, bytes_max)
            )

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        """See `Share.read_many`."""
        before = [None] * len(paths) if known is None else known
        asked = list(zip(paths, map(split_path, paths), before, strict=True))
        results: list[bytes | ShareError | None] = []
        try:
            with self._new_resolver() as walk:
                root = walk.resolve([])
                for path, names, old in asked:
                    # A server that waits for another client lets an open wait for half a minute.
                    self.on_progress()
                    seen = None if old is None else read_unchecked(root, path, bytes_max)
                    if seen is not None and content_digest(seen) == old:
                        results.append(None)
                        continue
                    self.on_progress()
                    *folders, name = names
                    try:
                        data = read_file_at(walk.resolve(folders), name, path, bytes_max)
                        still = old is not None and data != seen and content_digest(data) == old
                        results.append(None if still else data)
                    except ShareError as error:
                        results.append(error)
                    except OSError as error:
                        results.append(self._retry_read(error, path, bytes_max))
        except ShareError as error:  # the root is gone
            return [error] * len(paths)
        return results

    def list_entries(self, folder: str, names_max: int, rank: Rank | None = None) -> list[Entry]:
        """See `Share.entries`."""
        parts = check_folder(folder)
        with translating_os_errors(folder), self._new_resolver() as walk:
            spot = walk.resolve(parts)
            found: list[Entry] = []
            for name in list_visible_names(spot, names_max, rank, self.on_progress):
                self.on_progress()
                with suppress(FileNotFoundError):
                    status = os.lstat(spot.prefix + name, dir_fd=spot.fd)
                    regular = stat.S_ISREG(status.st_mode)
                    found.append(Entry(name, status.st_size if regular else None))
            return found

    def list_names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        """See `Share.names`."""
        parts = check_folder(folder)
        with translating_os_errors(folder), self._new_resolver() as walk:
            return list_visible_names(walk.resolve(parts), names_max, rank, self.on_progress)

    def write(self, path: str, data: bytes) -> None:
        """See `Share.place`."""
        self.write_chunks(path, (data,))

    def write_chunks(self, path: str, parts: Iterable[bytes]) -> None:
        """See `Share.place_file`."""
        *folders, name = check_path(path)
        with translating_os_errors(path), self._new_resolver() as walk:
            spot = walk.resolve(folders)
            temporary = self._write_temporary(spot, parts)
            try:
                self._rename(spot, temporary, name)
            except BaseException as error:
                self._discard_temporary(spot, temporary)
                if isinstance(error, FileNotFoundError):  # ours was taken; the folder is there
                    raise ShareUnavailableError(
                        f"{path}: the temporary file vanished; the next tick tries again"
                    ) from error
                raise
            self._sync_renamed_file(spot, name)
            self._sync_folder(spot)

    def remove(self, path: str) -> None:
        """See `Share.remove`."""
        *folders, name = check_path(path)
        with translating_os_errors(path), self._new_resolver() as walk:
            self._remove_entry(walk, folders, name, MAX_REMOVED_ENTRIES)

    def remove_many(self, folder: str, names: Sequence[str]) -> int:
        """See `Share.clear`."""
        parts = check_folder(folder)
        for name in names:
            check_entry_name(name)
        removed = 0
        inside_left = MAX_REMOVED_ENTRIES
        with translating_os_errors(folder), self._new_resolver() as walk:
            walk.resolve(
                parts
            )  # whether it is there; what is wrong with single names is passed over
            for name in names:
                self.on_progress()
                try:
                    inside_left = self._remove_entry(walk, parts, name, inside_left)
                except OSError:
                    continue
                except OversizedError:
                    break
                removed += 1
        return removed

    def make_folder(self, path: str, shared: bool = False) -> None:
        """See `Share.make_folder`."""
        parts = check_path(path)
        with translating_os_errors(path), self._new_resolver() as walk:
            for depth, name in enumerate(parts):
                spot = walk.resolve(parts[:depth])
                last = depth == len(parts) - 1
                try:
                    os.mkdir(spot.prefix + name, 0o755, dir_fd=spot.fd)
                    made = True
                except FileExistsError:
                    made = False
                if made:
                    self._sync_folder(spot)
                if made or last:
                    add_folder_permissions(
                        walk.resolve(parts[: depth + 1]), 0o1777 if shared and last else 0o755
                    )

    def _new_resolver(self) -> PathResolver:
        return PathResolver(self.root, self.by_descriptor)

    def _resolve_and_read(self, path: str, folders: list[str], name: str, bytes_max: int) -> bytes:
        with self._new_resolver() as walk:
            spot = walk.resolve(folders)
            return self._retry_while_in_use(lambda: read_file_at(spot, name, path, bytes_max))

    def _retry_read(self, error: OSError, path: str, bytes_max: int) -> bytes | ShareError:
        """The answer of `read_many` after an error: once more, if a second look can differ."""
        if error.errno != errno.ESTALE and not is_sharing_violation(error):
            return translate_os_error(error, path)
        try:
            self.on_progress()
            return self.read(path, bytes_max)
        except ShareError as still:
            return still

    def _write_temporary(self, directory: DirectoryHandle, parts: Iterable[bytes]) -> str:
        """The name of a new file that holds `parts` on the disk."""
        fd, temporary = self._open_temporary(directory)
        try:
            try:
                make_world_readable(fd)
                for part in parts:
                    self.on_progress()
                    rest = memoryview(part)
                    while rest:
                        rest = rest[os.write(fd, rest) :]
                    start_writeback(fd, len(part))
                self._sync(fd)
            finally:
                os.close(fd)  # NFS and quotas tell of a failed write only here
        except BaseException:  # also an interruption: what is half written stays nowhere
            self._discard_temporary(directory, temporary)
            raise
        return temporary

    def _open_temporary(self, directory: DirectoryHandle) -> tuple[int, str]:
        for _ in range(_TEMPORARY_NAME_ATTEMPTS - 1):
            # Names are taken where a process was killed, or where somebody wants to stop us.
            with suppress(FileExistsError):
                return self._create_temporary(directory)
        return self._create_temporary(directory)

    def _create_temporary(self, directory: DirectoryHandle) -> tuple[int, str]:
        [name] = check_path(f".{self._writer}.{self._nonce()}")
        return os.open(directory.prefix + name, _WRITE_FLAGS, 0o644, dir_fd=directory.fd), name

    def _rename(self, directory: DirectoryHandle, temporary: str, name: str) -> None:
        old = directory.prefix + temporary
        new = directory.prefix + name
        try:
            self._retry_while_in_use(
                lambda: os.replace(old, new, src_dir_fd=directory.fd, dst_dir_fd=directory.fd),
                self._make_in_use_check(directory),
            )
        except PermissionError:  # what Windows says of a folder
            with suppress(FileNotFoundError):
                if is_folder(os.lstat(new, dir_fd=directory.fd)):
                    raise IsADirectoryError(errno.EISDIR, "is a folder") from None
            raise

    def _sync_renamed_file(self, directory: DirectoryHandle, name: str) -> None:
        """Sync under the final name: without it vfat loses the file at a power cut."""
        try:
            fd = os.open(directory.prefix + name, _SYNC_FLAGS, dir_fd=directory.fd)
        except OSError as error:
            # Already fetched and removed by the reader, or replaced by somebody: not ours any more.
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
            os.fsync(fd)
        except OSError as error:
            if error.errno not in UNSUPPORTED_ERRNOS:
                raise

    def _discard_temporary(self, directory: DirectoryHandle, temporary: str) -> None:
        """Remove our temporary after a failure; that failure is what the caller must hear of."""
        with suppress(OSError):
            self._retry_while_in_use(
                lambda: os.unlink(directory.prefix + temporary, dir_fd=directory.fd),
                self._make_in_use_check(directory),
            )

    def _remove_entry(
        self, resolver: PathResolver, folders: list[str], name: str, entry_budget: int
    ) -> int:
        """Remove what stands at a name; how many of the names allowed inside are left."""
        spot = resolver.resolve(folders)
        inside = [*folders, name]
        if not is_folder(os.lstat(spot.prefix + name, dir_fd=spot.fd)):
            self._retry_while_in_use(
                lambda: os.unlink(spot.prefix + name, dir_fd=spot.fd), self._make_in_use_check(spot)
            )
            return entry_budget
        while True:  # again where something deep was lifted
            before = entry_budget
            entry_budget = self._empty_folder(resolver, inside, entry_budget, len(inside))
            spot = resolver.resolve(folders)
            try:
                rmdir = partial(os.rmdir, spot.prefix + name, dir_fd=spot.fd)
                self._retry_while_in_use(rmdir, self._make_in_use_check(spot))
            except OSError as error:
                if error.errno not in _NOT_EMPTY_ERRNOS or before == entry_budget:
                    raise
            else:
                return entry_budget

    def _empty_folder(
        self, resolver: PathResolver, parts: list[str], entry_budget: int, top_depth: int
    ) -> int:
        """Empty a folder, never through a link; how many of the names allowed are left.

        What lies too deep below the folder at depth `top` is lifted into that one, for another try.
        """
        spot = resolver.resolve(parts)
        names = list(islice(scan_names(spot), entry_budget + 1))
        too_many = len(names) > entry_budget
        names = names[:entry_budget]
        entry_budget -= len(names)
        for name in names:
            self.on_progress()
            spot = resolver.resolve(parts)
            with suppress(FileNotFoundError):
                at = spot.prefix + name
                if not is_folder(os.lstat(at, dir_fd=spot.fd)):
                    os.unlink(at, dir_fd=spot.fd)
                elif len(parts) - top_depth >= MAX_REMOVE_DEPTH:
                    high = resolver.get_ancestor(top_depth)
                    to = f"{high.prefix}.{self._writer}.{self._nonce()}"
                    os.rename(at, to, src_dir_fd=spot.fd, dst_dir_fd=high.fd)
                else:
                    entry_budget = self._empty_folder(
                        resolver, [*parts, name], entry_budget, top_depth
                    )
                    spot = resolver.resolve(parts)
                    os.rmdir(at, dir_fd=spot.fd)
        if too_many:
            raise OversizedError(f"{'/'.join(parts)}: too much to remove in one go; call again")
        return entry_budget

    def _make_in_use_check(self, directory: DirectoryHandle) -> Callable[[OSError], bool]:
        """Whether that is why a name stays; not where the folder itself may not be changed."""
        return lambda error: may_be_in_use(error) and is_writable(directory)

    def _retry_while_in_use(
        self, action: Callable[[], T], is_in_use: Callable[[OSError], bool] = is_sharing_violation
    ) -> T:
        """Try again, a few times, where somebody may have the file open as Windows does it."""
        for seconds in _RETRY_DELAYS_S:
            try:
                return action()
            except OSError as error:
                if not is_in_use(error):
                    raise
            self._sleep(seconds)
        return action()
