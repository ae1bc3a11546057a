"""Find files by name in a tree, without listing the directories that have not changed.

Creating, renaming or removing an entry sets its directory's status change time, which no program
can set back. A search therefore checks that time for every directory, and reuses the earlier
listing if it is the same, as git's untracked cache does. The result is always that of a full
search, because a listing is saved only under these conditions:

- The file system is known to maintain the time.
- The time is old enough that the next change must give another one.
- The directory was listed without an error, and after its time was read.

The cache holds names, never contents. A missing, damaged or unwritable one only costs time.
"""

from __future__ import annotations

import os
import zlib
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial

import orjson

from peer.platform.disks import list_devices_with_change_times

_MIN_AGE_MS = 2_000  # The coarsest of these file systems stores whole seconds.
_MIN_NEW_LISTINGS = 32  # Fewer are cheaper to list again than to save.
_CACHE_FILES = 64  # Trees that share a file replace each other's listings.

# A directory's device, inode and change time, and the names of its matches and subdirectories.
_Listing = tuple[list[int], list[str], list[str]]


class ListingCache:
    """The saved listings of one tree."""

    def __init__(self, folder: str, root: str, rules: str, now_ms: int) -> None:
        """Select the file.

        Args:
            folder: A private directory.
            root: The top of the tree.
            rules: A text that changes whenever the search selects or skips other names.
            now_ms: The system's Unix time before the search.
        """
        self.settled_ns = (now_ms - _MIN_AGE_MS) * 1_000_000
        self._seed = zlib.crc32(ascii((root, rules)).encode())
        self._path = os.path.join(folder, f"listings-{self._seed % _CACHE_FILES}.cache")

    def load(self) -> dict[str, _Listing]:
        """Return the listings by path, or none if they are damaged or from another search."""
        with suppress(OSError, ValueError), open(self._path, "rb") as file:
            checksum = int(file.readline())
            data = file.read()
            if checksum == zlib.crc32(data, self._seed):
                return dict(orjson.loads(data))
        return {}

    def save(self, listings: dict[str, _Listing]) -> None:
        """Replace the listings. The checksum exposes an interrupted or concurrent write."""
        with (
            suppress(OSError, orjson.JSONEncodeError),  # A name need not be valid UTF-8.
            open(self._path, "wb", opener=partial(os.open, mode=0o600)) as file,
        ):
            data = orjson.dumps(listings)
            file.write(b"%d\n%b" % (zlib.crc32(data, self._seed), data))


def search_files(
    root: str,
    select: Callable[[list[str]], list[str]],
    skipped: Collection[str],
    max_directories: int,
    cache: ListingCache | None = None,
) -> list[str]:
    """Return the paths of matching files in a tree, nearest first, without following links.

    Args:
        root: The top of the tree. Directories that cannot be read are left out.
        select: Returns the matches among the names of one directory's files.
        skipped: The names of directories that are not entered.
        max_directories: The number of directories to search.
        cache: The listings of earlier searches, which this one updates.
    """
    devices = list_devices_with_change_times() if cache else set()
    saved = cache.load() if cache and devices else {}
    settled_ns = cache.settled_ns if cache else 0
    added: dict[str, _Listing] = {}
    paths: list[str] = []
    directories = [os.path.join(root, "")]
    for directory in directories:
        stamp = _read_stamp(directory) if devices else []
        listing = saved.get(directory)
        if listing is None or listing[0] != stamp:
            files, children, is_complete = _list_directory(directory, skipped)
            listing = (stamp, select(files), children)
            if is_complete and stamp and stamp[0] in devices and stamp[2] < settled_ns:
                added[directory] = listing
        _, matches, children = listing
        if matches:
            paths += [directory + name for name in matches]
        if children and (room := max_directories - len(directories)) > 0:
            directories += [directory + name + os.sep for name in children[:room]]
    if cache and len(added) >= _MIN_NEW_LISTINGS:
        cache.save({path: saved[path] for path in directories if path in saved} | added)
    return paths


def _read_stamp(directory: str) -> list[int]:
    try:
        status = os.stat(directory)
    except OSError:
        return []
    return [status.st_dev, status.st_ino, status.st_ctime_ns]


def _list_directory(directory: str, skipped: Collection[str]) -> tuple[list[str], list[str], bool]:
    """Return the names of the files and of the subdirectories, and whether all could be read."""
    files: list[str] = []
    children: list[str] = []
    with suppress(OSError), os.scandir(directory) as entries:
        for entry in entries:
            if not entry.is_dir(follow_symlinks=False):
                files.append(entry.name)
            elif entry.name not in skipped:
                children.append(entry.name)
        return files, children, True
    return files, children, False
