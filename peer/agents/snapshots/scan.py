"""List an agent's directory, and decide by names and sizes which files a snapshot can hold.

A *stamp* is a number that changes whenever a file does. It covers the time of the last change of
status, which no program can set, so a file with an unchanged stamp need not be read.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Callable, Container
from itertools import islice

from peer.platform.sqlite_files import MAGIC
from peer.platform.untrusted_trees import PARTIAL_FILE, OpenDirectory, open_tree
from soma_protocol.errors import SomaError

MAX_ENTRIES = 50_000
MAX_DEPTH = 40
MAX_PATH_CHARS = 1_000
MAX_FILE_BYTES = 32 << 20
MAX_TOTAL_BYTES = 512 << 20
UNREADABLE = "unreadable"
# The entries beside a `HEAD` that can make git run a command.
GIT_SETTINGS = ("config", "config.worktree", "commondir", "hooks")
_SIDECAR_HEADERS = {"-wal": b"\x37\x7f\x06", "-journal": b"\xd9\xd5\x05\xf9"}
_PACKAGES = "installed packages"
_PACKAGE_FOLDERS = frozenset(("node_modules", "site-packages", ".venv", ".tox"))
# Programs rebuild these, so they are not even reported.
_CACHES = frozenset(("__pycache__", ".mypy_cache", ".pytest_cache", ".ruff_cache", PARTIAL_FILE))


class Listing:
    """The entries of a directory, by their paths in it.

    Attributes:
        files: The status of each file and link that a snapshot can hold.
        omitted: The reason and the stamp of each other file, and of each directory that is skipped.
        empty_folders: The directories that hold nothing but caches.
    """

    def __init__(self, directory: str) -> None:
        """List a directory, or raise `OSError` or `SomaError`."""
        self.files: dict[str, os.stat_result] = {}
        self.omitted: dict[str, tuple[str, int]] = {}
        self.empty_folders: list[str] = []
        self._free_count = MAX_ENTRIES
        with open_tree(directory) as root:
            if self._add_directory(root, ""):
                raise SomaError(
                    f"{directory} has over {MAX_ENTRIES:,} entries at its top",
                    "move some into a subdirectory",
                )

    def _add_directory(self, directory: OpenDirectory, prefix: str) -> str:
        """Add the entries below a directory, or return the reason for skipping it."""
        entries = {entry.name: entry for entry in islice(directory.scan(), self._free_count + 1)}
        if prefix and "pyvenv.cfg" in entries:
            return _PACKAGES
        if len(entries) > self._free_count:
            return f"over {MAX_ENTRIES:,} files in all"
        self._free_count -= len(entries)
        if prefix and entries.keys() <= _CACHES:
            self.empty_folders.append(prefix[:-1])
        longest_chars = len(prefix) + max(map(len, entries), default=0)
        names = fold_name("/".join(entries))
        has_plain_names = longest_chars <= MAX_PATH_CHARS and not re.search(r"git(?![a-z])", names)
        subdirectories = []
        for name, entry in entries.items():
            if name in _CACHES:
                continue
            try:
                status = entry.stat(follow_symlinks=False)
            except FileNotFoundError:
                continue
            path = prefix + name
            # Every turn comes here twice for each file, so an ordinary one skips the other checks.
            if (
                has_plain_names
                and status.st_size <= MAX_FILE_BYTES
                and stat.S_ISREG(status.st_mode)
            ):
                self.files[path] = status
            elif reason := _find_reason(path, name, status):
                self.omitted[path] = (reason, make_stamp(status))
            elif stat.S_ISDIR(status.st_mode):
                subdirectories.append((name, status))
            else:
                self.files[path] = status
        for name, status in sorted(subdirectories):
            if reason := self._add_subdirectory(directory, name, f"{prefix}{name}/"):
                self.omitted[prefix + name] = (reason, make_stamp(status))
        return ""

    def _add_subdirectory(self, parent: OpenDirectory, name: str, prefix: str) -> str:
        try:
            with parent.enter(name) as directory:
                return self._add_directory(directory, prefix)
        except OSError:
            return UNREADABLE

    def omit(self, path: str, reason: str) -> None:
        """Move a file to `omitted`."""
        self.omitted[path] = (reason, make_stamp(self.files.pop(path)))

    def limit_size(self, list_preferred: Callable[[], Container[str]]) -> None:
        """Omit the largest files beyond `MAX_TOTAL_BYTES`, and the preferred paths last."""
        files = self.files
        excess_bytes = sum(status.st_size for status in files.values()) - MAX_TOTAL_BYTES
        if excess_bytes <= 0:
            return
        preferred = list_preferred()
        for path in sorted(files, key=lambda path: (path in preferred, -files[path].st_size, path)):
            if excess_bytes > 0:
                excess_bytes -= files[path].st_size
                self.omit(path, f"over {MAX_TOTAL_BYTES >> 20} MiB in all")


def _find_reason(path: str, name: str, status: os.stat_result) -> str:
    """Return why no snapshot holds an entry, or ""."""
    reason = ""
    if is_git_name(name):
        reason = "a git repository"
    elif len(path) > MAX_PATH_CHARS:
        reason = "its path is too long"
    elif stat.S_ISREG(status.st_mode):
        if status.st_size > MAX_FILE_BYTES:
            reason = f"over {MAX_FILE_BYTES >> 20} MiB"
    elif stat.S_ISDIR(status.st_mode):
        if name in _PACKAGE_FOLDERS:
            reason = _PACKAGES
        elif path.count("/") >= MAX_DEPTH:
            reason = "nested too deeply"
    elif not stat.S_ISLNK(status.st_mode) or ".gitmodules" in path.lower():  # git refuses that.
        reason = "not a regular file"
    return reason


def find_database(path: str, content: bytes) -> str:
    """Return the path of the SQLite database whose data a file holds, or ""."""
    if content.startswith(MAGIC):
        return path
    for suffix, header in _SIDECAR_HEADERS.items():
        if path.endswith(suffix) and content.startswith(header):
            return path.removesuffix(suffix)
    return ""


def make_stamp(status: os.stat_result) -> int:
    """Return the stamp of a file. That of a directory covers only the names directly in it."""
    return hash(
        (status.st_ctime_ns, status.st_mtime_ns, status.st_size, status.st_ino, status.st_mode)
    )


def fold_name(name: str) -> str:
    """Return the same text for all names that a file system may take for the same."""
    if name.isascii() or name.isprintable():
        return name.casefold()
    return "".join(filter(str.isprintable, name)).casefold()


def is_git_name(name: str) -> bool:
    """Return whether a name means `.git` on any file system."""
    name = fold_name(name)
    return "git" in name and bool(re.match(r"(\.git|git~1)[. ]*($|[:\\])", name))


def list_parents(path: str) -> list[str]:
    """Return the paths of the directories that lead to a path, the innermost first."""
    parents = []
    while path := path.rpartition("/")[0]:
        parents.append(path)
    return parents


def format_path(path: str) -> str:
    """Return a path as one printable line, with an escape for each other character or byte."""
    text = os.fsencode(path).decode(errors="backslashreplace")
    return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)
