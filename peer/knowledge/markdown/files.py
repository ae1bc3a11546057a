"""Find and read the Markdown files below an imported path, without following any link.

An agent can usually write to an imported directory, and ticks read it with the user's permissions.
A path is therefore resolved only once, when the user names it. From then on, no symbolic or hard
link in any of its components is followed (IMPORT-3).

Every tick lists the followed files, so this module must stay light.
"""

from __future__ import annotations

import hashlib
import os
import re
import stat
from collections.abc import Iterator
from pathlib import PurePath

from peer.platform.encoding import decode_text
from peer.sandbox.files import open_untrusted_file
from peer.sessions.repository import find_repository
from soma_protocol.errors import UsageError
from soma_protocol.records import record

SUFFIXES = (".md", ".markdown", ".mdc", ".mdx")
MAX_FILE_BYTES = 8 << 20
MAX_DIRECTORY_ENTRIES = 100_000  # Of all kinds, below one imported path.
_INSTRUCTION_FILES = ("AGENTS.md", "CLAUDE.md")
_DEPENDENCY_DIRECTORIES = ("node_modules", "site-packages", "vendor", "venv", "__pycache__")
# Claude Code names a project after its absolute path, with `-` for every other character.
_CLAUDE_PROJECT = re.compile(r"(?:-|[A-Za-z]--)[A-Za-z0-9._-]*")


@record
class FileListing:
    """The Markdown files at or below a path.

    Attributes:
        files: Their absolute paths, sorted. Some may turn out to be links.
        unreadable: The directories that could not be listed, each with the reason.
        fingerprint: A hash that changes whenever a file is added, changed or removed.
    """

    files: list[str]
    unreadable: dict[str, str]
    fingerprint: str


def resolve_import_path(path: str) -> str:
    """Return the absolute path, without links, of a file or directory that the user has named.

    Raises:
        UsageError: The path is a link or passes through one that an agent could have placed, or it
            is neither a directory nor a Markdown file.
    """
    absolute = os.path.abspath(path)
    resolved = os.path.realpath(absolute)
    if not _is_valid_name(resolved):
        raise UsageError("the path has unprintable characters; rename it")
    for link in filter(os.path.islink, map(str, (absolute, *PurePath(absolute).parents))):
        directory = os.path.realpath(os.path.dirname(link))
        is_alias = resolved in (os.path.join(directory, name) for name in _INSTRUCTION_FILES)
        is_writable_by_agents = find_repository(directory) or find_claude_project(directory)
        if not is_alias and (link == absolute or is_writable_by_agents):
            raise UsageError(
                f"{link} is a symbolic link, which is not followed; if you want to publish "
                f"{resolved}, name that path"
            )
    if os.path.isfile(resolved) and not resolved.lower().endswith(SUFFIXES):
        raise UsageError(f"{path} is not a Markdown file; name a .md file or a directory")
    return resolved


def find_claude_project(path: str) -> str | None:
    """Return the directory `projects/NAME` of Claude Code that is or contains a path, or None."""
    for directory in (PurePath(path), *PurePath(path).parents):
        if directory.parent.name == "projects" and _CLAUDE_PROJECT.fullmatch(directory.name):
            return str(directory)
    return None


def is_within(path: str, root: str) -> bool:
    """Return whether an absolute path equals another one or lies below it."""
    return path == root or path.startswith(root.rstrip(os.sep) + os.sep)


def list_markdown_files(root: str) -> FileListing:
    """List a Markdown file, or those below a directory. A deleted path has no files.

    Hidden directories, installed dependencies and personal files (`*.local.md`) are left out. Of
    Claude Code's own directory, only the instructions and the memory are included.

    Args:
        root: The result of `resolve_import_path`.
    """
    unreadable: dict[str, str] = {}
    statuses = dict(_stat_files(root, unreadable))
    states = [
        (path, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
        for path, status in sorted(statuses.items())
    ]
    fingerprint = hashlib.sha256(ascii((states, unreadable)).encode()).hexdigest()
    return FileListing(sorted(statuses), unreadable, fingerprint)


def _stat_files(root: str, unreadable: dict[str, str]) -> Iterator[tuple[str, os.stat_result]]:
    if os.path.realpath(root) != root:
        unreadable[root] = "it now leads through a symbolic link"
        return
    if not os.path.isdir(os.path.dirname(root)):  # Its drive may be disconnected.
        unreadable[root] = "its directory is missing"
        return
    pending = [root]
    entry_count = 0
    while pending:
        path = pending.pop()
        try:
            status = os.lstat(path)
            if not stat.S_ISDIR(status.st_mode):
                if path.lower().endswith(SUFFIXES):
                    yield path, status
                continue
            with os.scandir(path) as iterator:
                entries = list(iterator)
            entry_count += len(entries)
            pending += _select_entries(path, entries)
        except FileNotFoundError:
            continue
        except OSError as error:
            unreadable[path] = str(error.strerror)
        if entry_count > MAX_DIRECTORY_ENTRIES:
            unreadable[root] = f"it has over {MAX_DIRECTORY_ENTRIES:,} files; name a part of it"
            return


def _select_entries(directory: str, entries: list[os.DirEntry[str]]) -> Iterator[str]:
    """Yield the paths of the subdirectories and Markdown files that belong to an import."""
    allowed_names: tuple[str, ...] = ()
    if os.path.basename(directory) == ".claude":
        allowed_names = ("CLAUDE.md", "projects", "rules")
    elif find_claude_project(directory) == directory:
        allowed_names = ("memory",)
    for entry in entries:
        name = entry.name
        is_hidden = name.startswith(".") and name != ".claude"
        if is_hidden or not _is_valid_name(name) or (allowed_names and name not in allowed_names):
            continue
        if entry.is_dir(follow_symlinks=False):
            if name not in _DEPENDENCY_DIRECTORIES:
                yield entry.path
        elif name.lower().endswith(SUFFIXES) and not name.lower().endswith(".local.md"):
            yield entry.path


def _is_valid_name(name: str) -> bool:
    """Return whether a name has neither control characters nor bytes that are not UTF-8."""
    return name.isprintable() or not re.search("[\x00-\x1f\ud800-\udfff]", name)


def read_markdown_file(path: str) -> str:
    """Return the text of a file, given its absolute path without links.

    Raises:
        UsageError: The file is a link, unreadable, too large or not UTF-8. The message is a clause
            that starts with "it".
    """
    root = os.path.dirname(path)
    while root != (parent := os.path.dirname(root)) and os.access(parent, os.R_OK):
        root = parent
    try:
        with open_untrusted_file(root, path) as file:
            data = file.read(MAX_FILE_BYTES + 1)
    except (OSError, UsageError) as error:
        raise UsageError("it is a link, or not a readable regular file") from error
    if len(data) > MAX_FILE_BYTES:
        raise UsageError(f"it is larger than {MAX_FILE_BYTES >> 20} MiB")
    try:
        text = decode_text(data)
    except UnicodeDecodeError as error:
        raise UsageError("it is not UTF-8 text") from error
    if "\0" in text:
        raise UsageError("it is not UTF-8 text")
    return text
