"""Read a commit as a tree of files, without checking it out.

A path has forward slashes and is relative to the top. Its links are resolved within the commit, so
it never reaches the file system.
"""

from __future__ import annotations

import posixpath
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from peer.coding.tasks.git.command import LINK_MODE, SUBMODULE_MODE, Git
from peer.coding.tasks.git.objects import ListedFile, list_tree, read_blobs
from peer.platform.encoding import decode_losslessly

LFS_POINTER = b"version https://git-lfs."
_ABSENT = ListedFile("", "", 0)
_MAX_LINK_DEPTH = 8
_MAX_LINK_BYTES = 4096
_MAX_LINKS = 1_000


class SourceFile(NamedTuple):
    """A regular file. `path` is the one under which its source can read it."""

    path: str
    size_bytes: int
    is_executable: bool = False


class Source(ABC):
    """A read-only tree of files."""

    @abstractmethod
    def list_directory(self, path: str) -> list[str]:
        """Return the sorted names in a directory, or none if the path is no directory."""

    @abstractmethod
    def find_file(self, path: str) -> SourceFile | None:
        """Return the readable regular file to which a path leads, if there is one."""

    @abstractmethod
    def read_files(self, files: Sequence[SourceFile]) -> list[bytes]:
        """Return the contents of files, or raise OSError or GitError."""

    def is_unreachable(self, path: str, folder: str = "") -> bool:
        """Return whether a path, perhaps in a skill's folder, has content that is not available."""
        return False


class CommitSource(Source):
    """The files of a commit, which may come from another peer.

    Attributes:
        entries: The files, links and submodules, by path.
    """

    def __init__(self, git: Git, commit: str) -> None:
        self._git = git
        self.entries = list_tree(git, commit)
        self._directories = index_directories(self.entries)
        self._links: dict[str, str] = {}

    def list_directory(self, path: str) -> list[str]:
        """Return the sorted names in a directory."""
        resolved = self._resolve(path)
        return sorted(self._directories.get(resolved, ())) if resolved else []

    def find_file(self, path: str) -> SourceFile | None:
        """Return a file under its path without links."""
        path = self._resolve(path)
        mode, _, size_bytes = self.entries.get(path, _ABSENT)
        if not mode.startswith("100"):
            return None
        return SourceFile(path, size_bytes, mode == "100755")

    def read_files(self, files: Sequence[SourceFile]) -> list[bytes]:
        """Return the contents of files, with one run of git."""
        return read_blobs(self._git, [self.entries[file.path].object_id for file in files])

    def is_unreachable(self, path: str, folder: str = "") -> bool:
        """Return whether a path is in a submodule, or is a link to nothing in the commit."""
        resolved = self._resolve(path)
        is_present = resolved in self.entries or resolved in self._directories
        return not resolved or (path in self.entries and not is_present)

    def _resolve(self, path: str, depth: int = 0) -> str:
        """Return a path without links, or "" if it leaves the commit."""
        parts = posixpath.normpath(path).split("/")
        if parts[0] in ("", "..") or depth > _MAX_LINK_DEPTH:
            return ""
        for count in range(1, len(parts) + 1):
            prefix = "/".join(parts[:count])
            mode, _, size_bytes = self.entries.get(prefix, _ABSENT)
            if mode == SUBMODULE_MODE:
                return ""
            if mode == LINK_MODE:
                target = self._read_link(prefix, size_bytes)
                joined = posixpath.join(posixpath.dirname(prefix), target, *parts[count:])
                return self._resolve(joined, depth + 1) if target else ""
            if prefix not in self._directories:
                break
        return "/".join(parts)

    def _read_link(self, path: str, size_bytes: int) -> str:
        is_small = size_bytes <= _MAX_LINK_BYTES
        if is_small and path not in self._links and len(self._links) < _MAX_LINKS:
            [target] = self.read_files([SourceFile(path, size_bytes)])
            self._links[path] = decode_losslessly(target)
        return self._links.get(path, "")


def index_directories(paths: Iterable[str]) -> dict[str, set[str]]:
    """Return the names in each directory that contains one of the paths."""
    directories: dict[str, set[str]] = {}
    for path in paths:
        parent = path if len(path) <= _MAX_LINK_BYTES else ""
        while parent:
            parent, _, name = parent.rpartition("/")
            directories.setdefault(parent, set()).add(name)
    return directories
