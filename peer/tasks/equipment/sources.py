"""The places from which equipment is read: a commit, the user's home, or a received archive.

A path has forward slashes. In a commit it is relative to the top, and its links are resolved within
the commit, so it never reaches the file system. A personal path starts with `~/` or is absolute.
"""

from __future__ import annotations

import os
import posixpath
import stat
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from peer.catalog import list_programs
from peer.git.command import SUBMODULE_MODE, Git, GitError, split_paths
from peer.git.patches import LINK_MODE
from peer.platform.encoding import decode_losslessly
from peer.sandbox.credentials import CREDENTIAL_PATHS
from peer.sandbox.paths import has_prefix

_DOCUMENTS = (".md", ".mdc", ".mdx", ".markdown")
_MAX_LINK_DEPTH = 8
_MAX_LINK_BYTES = 4096
_MAX_LINKS = 1_000
_MAX_LISTING_BYTES = 128 << 20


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
        entries: The mode, type, object ID and size of each path, as git prints them.
    """

    def __init__(self, git: Git, commit: str) -> None:
        self._git = git
        arguments = ("ls-tree", "-r", "-z", "--long", "--full-tree", commit)
        listing = git.run_bounded(*arguments, max_bytes=_MAX_LISTING_BYTES)
        if listing.error:
            raise GitError(f"cannot list the files of commit {commit[:12]}: {listing.error}")
        lines = (line.partition("\t") for line in split_paths(decode_losslessly(listing.stdout)))
        self.entries = {path: fields.split() for fields, _, path in lines}
        self._directories = _index_directories(self.entries)
        self._links: dict[str, str] = {}

    def list_directory(self, path: str) -> list[str]:
        """Return the sorted names in a directory."""
        resolved = self._resolve(path)
        return sorted(self._directories.get(resolved, ())) if resolved else []

    def find_file(self, path: str) -> SourceFile | None:
        """Return a file under its path without links."""
        path = self._resolve(path)
        mode, _, _, size = self.entries.get(path, [""] * 4)
        if not mode.startswith("100") or not size.isdigit():
            return None
        return SourceFile(path, int(size), mode == "100755")

    def read_files(self, files: Sequence[SourceFile]) -> list[bytes]:
        """Return the contents of files, with one run of git."""
        request = "".join(f"{self.entries[file.path][2]}\n" for file in files)
        output = self._git.run_binary("cat-file", "--batch", stdin=request) if files else b""
        contents = []
        end = -1
        for file in files:
            start = output.find(b"\n", end + 1) + 1
            end = start + file.size_bytes
            contents.append(output[start:end])
        return contents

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
            mode, _, _, size = self.entries.get(prefix, [""] * 4)
            if mode == SUBMODULE_MODE:
                return ""
            if mode == LINK_MODE:
                target = self._read_link(prefix, size)
                joined = posixpath.join(posixpath.dirname(prefix), target, *parts[count:])
                return self._resolve(joined, depth + 1) if target else ""
            if prefix not in self._directories:
                break
        return "/".join(parts)

    def _read_link(self, path: str, size: str) -> str:
        is_small = size.isdigit() and int(size) <= _MAX_LINK_BYTES
        if is_small and path not in self._links and len(self._links) < _MAX_LINKS:
            [target] = self.read_files([SourceFile(path, int(size))])
            self._links[path] = decode_losslessly(target)
        return self._links.get(path, "")


class HomeSource(Source):
    """The user's own files. Their links are followed, because dotfile managers create links."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._locations = {}
        self._credentials = [
            os.path.realpath(os.path.expanduser(f"~/{name}")) for name in CREDENTIAL_PATHS
        ]
        for program in list_programs():
            directory, variable = program.personal_directory
            if value := environment.get(variable):
                suffix = program.login_path_variables[variable]
                self._locations[f"{directory}/"] = os.path.join(value, suffix)

    def list_directory(self, path: str) -> list[str]:
        """Return the sorted names in a directory, except hidden ones such as `.env`."""
        with suppress(OSError):
            return sorted(name for name in os.listdir(self._locate(path)) if name[0] != ".")
        return []

    def find_file(self, path: str) -> SourceFile | None:
        """Return a file under the given path, unless it is known to hold credentials."""
        with suppress(OSError, ValueError):
            status = os.stat(self._locate(path))
            if has_prefix(os.path.realpath(self._locate(path)), self._credentials):
                return None
            if stat.S_ISREG(status.st_mode) and os.access(self._locate(path), os.R_OK):
                return SourceFile(path, status.st_size, bool(status.st_mode & stat.S_IXUSR))
        return None

    def read_files(self, files: Sequence[SourceFile]) -> list[bytes]:
        """Return the contents of files."""
        contents = []
        for file in files:
            with open(self._locate(file.path), "rb") as stream:
                contents.append(stream.read(file.size_bytes))
        return contents

    def is_unreachable(self, path: str, folder: str = "") -> bool:
        """Return whether a path is unreadable, or is a link that may lead to a secret."""
        location = self._locate(path)
        if folder:  # A downloaded skill could have a link to the user's keys.
            top = os.path.join(os.path.realpath(self._locate(folder)), "")
            if not os.path.realpath(location).startswith(top):
                return True
        elif path.endswith(".md") and not os.path.realpath(location).lower().endswith(_DOCUMENTS):
            return True
        return os.path.lexists(location) and not os.access(location, os.R_OK)

    def _locate(self, path: str) -> str:
        for prefix, directory in self._locations.items():
            if path.startswith(prefix):
                return os.path.join(directory, path.removeprefix(prefix))
        return os.path.expanduser(path)


class ArchiveSource(Source):
    """The files that another peer has read from its `HomeSource`. Their names are untrusted."""

    def __init__(self, members: Mapping[str, bytes]) -> None:
        self._members = members
        self._directories = _index_directories(members)

    def list_directory(self, path: str) -> list[str]:
        """Return the sorted names in a directory."""
        return sorted(self._directories.get(path, ()))

    def find_file(self, path: str) -> SourceFile | None:
        """Return a member. A script is executable."""
        content = self._members.get(path)
        return None if content is None else SourceFile(path, len(content), content[:2] == b"#!")

    def read_files(self, files: Sequence[SourceFile]) -> list[bytes]:
        """Return the contents of members."""
        return [self._members[file.path] for file in files]


def _index_directories(paths: Iterable[str]) -> dict[str, set[str]]:
    directories: dict[str, set[str]] = {}
    for path in paths:
        parent = path if len(path) <= _MAX_LINK_BYTES else ""
        while parent:
            parent, _, name = parent.rpartition("/")
            directories.setdefault(parent, set()).add(name)
    return directories
