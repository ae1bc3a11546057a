"""Find and read the Markdown files below an imported path, without following any link.

An agent can usually write to an imported directory, and an import reads it with the user's
permissions. A path is therefore resolved only once, when the user names it. From then on, no
symbolic or hard link in any of its components is followed (IMPORT-3).
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterable, Iterator
from itertools import pairwise
from pathlib import PurePath

from peer.engines.catalog import list_equipment_paths, list_programs
from peer.engines.catalog.descriptor import AgentProgram
from peer.home.repository import find_repository
from peer.platform.encoding import DecodedText, decode_bytes
from peer.platform.files import CONFLICT_PROBLEM, is_conflict_copy
from peer.platform.untrusted_files import open_untrusted_file
from soma_protocol.errors import UsageError
from soma_protocol.records import record

SUFFIXES = (".md", ".markdown", ".mdc", ".mdx")
# The rules of editors, which have no descriptor because they cannot be connected.
EDITOR_RULE_PATHS = (
    ".cursor/rules",
    ".cursorrules",
    ".github/copilot-instructions.md",
    ".github/instructions",
    ".windsurf/rules",
    ".windsurfrules",
    ".clinerules",
)
MAX_FILE_BYTES = 8 << 20
MAX_DIRECTORY_ENTRIES = 100_000  # Of all kinds, below one imported path.
_DEPENDENCY_DIRECTORIES = ("node_modules", "site-packages", "vendor", "venv", "__pycache__")


@record
class FileListing:
    """The Markdown files at or below a path.

    Attributes:
        files: Their absolute paths, sorted. Some may turn out to be links.
        unreadable: The directories that could not be listed, each with the reason.
    """

    files: list[str]
    unreadable: dict[str, str]


def resolve_import_path(path: str) -> str:
    """Return the absolute path, without links, of a file or directory that the user has named.

    Raises:
        UsageError: The path is a link or passes through one that an agent could have placed, is an
            agent's memory, or is neither a directory nor a Markdown file.
    """
    absolute = os.path.abspath(path)
    resolved = os.path.realpath(absolute)
    if not _is_valid_name(resolved):
        raise UsageError("the path has unprintable characters; rename it")
    for link in filter(os.path.islink, map(str, (absolute, *PurePath(absolute).parents))):
        directory = os.path.realpath(os.path.dirname(link))
        is_alias = os.path.split(resolved) in [
            (directory, name) for name in list_equipment_paths("rules")
        ]
        is_writable_by_agents = find_repository(directory) or is_agent_memory(directory)
        if not is_alias and (link == absolute or is_writable_by_agents):
            raise UsageError(
                f"{link} is a symbolic link, which is not followed; if you want to publish "
                f"{resolved}, name that path"
            )
    if is_agent_memory(resolved):
        raise UsageError(
            f"{path} is an agent's memory, which may be personal; copy the notes that you want "
            "to publish into another file, and import that"
        )
    if os.path.isfile(resolved) and not _is_markdown(resolved):
        raise UsageError(f"{path} is not a Markdown file; name a .md file or a directory")
    return resolved


def is_within(path: str, root: str) -> bool:
    """Return whether an absolute path equals another one or lies below it."""
    return path == root or path.startswith(root.rstrip(os.sep) + os.sep)


def make_relative(path: str, root: str) -> str:
    """Return the relative path, with slashes, of a file below a directory."""
    return os.path.relpath(path, root).replace(os.sep, "/")


def locate_program_directory(program: AgentProgram) -> str:
    """Return the path, without links, of the user's directory for an agent program."""
    default, variable = program.personal_directory
    return os.path.realpath(os.path.expanduser(os.environ.get(variable) or default))


def is_agent_memory(path: str) -> bool:
    """Return whether an agent program keeps its own notes at a path."""
    for program in list_programs():
        default, _ = program.personal_directory
        for name in program.note_directories:
            home = locate_program_directory(program)
            is_in_project = (os.path.basename(default), name) in pairwise(PurePath(path).parts)
            if is_in_project or is_within(path, os.path.realpath(os.path.join(home, name))):
                return True
    return False


def is_personal_path(path: str) -> bool:
    """Return whether a path is in an agent program's directory under `~`."""
    directories = filter(None, (program.personal_directory[0] for program in list_programs()))
    return any(is_within(path, os.path.realpath(os.path.expanduser(name))) for name in directories)


def list_markdown_files(root: str) -> FileListing:
    """List a Markdown file, or those below a directory. A deleted path has no files.

    Hidden directories, installed dependencies and personal files (`*.local.md`) are left out. Of
    an agent program's or editor's directory, only the instructions are included.

    Args:
        root: The result of `resolve_import_path`.
    """
    unreadable: dict[str, str] = {}
    return FileListing(sorted(_walk_files(root, unreadable)), unreadable)


def _walk_files(root: str, unreadable: dict[str, str]) -> Iterator[str]:
    if not os.path.isdir(os.path.dirname(root)):  # Its drive may be disconnected.
        unreadable[root] = "its directory is missing"
        return
    pending = [root]
    entry_count = 0
    while pending:
        path = pending.pop()
        try:
            if not stat.S_ISDIR(os.lstat(path).st_mode):
                if _is_markdown(path):
                    yield path
                continue
            with os.scandir(path) as iterator:
                entries = list(iterator)
            entry_count += len(entries)
            pending += _select_entries(path, entries, root)
        except FileNotFoundError:
            continue
        except OSError as error:
            unreadable[path] = str(error.strerror)
        if entry_count > MAX_DIRECTORY_ENTRIES:
            unreadable[root] = f"it has over {MAX_DIRECTORY_ENTRIES:,} files; name a part of it"
            return


def _select_entries(
    directory: str, entries: Iterable[os.DirEntry[str]], root: str
) -> Iterator[str]:
    """Yield the paths of a directory's entries that belong to the import of `root`."""
    allowed_names = []
    hidden_names = []
    for location in (*list_equipment_paths("rules"), *EDITOR_RULE_PATHS):
        parent, _, child = location.partition("/")
        hidden_names.append(parent)
        # A program's directory also holds plans and conversations, unlike an editor's.
        is_named = directory == root and location in EDITOR_RULE_PATHS
        if child and not is_named and os.path.basename(directory) == parent:
            allowed_names.append(child)
    for entry in entries:
        name = entry.name
        is_hidden = name.startswith(".") and name not in hidden_names
        if is_hidden or not _is_valid_name(name) or (allowed_names and name not in allowed_names):
            continue
        if entry.is_dir(follow_symlinks=False):
            if name not in _DEPENDENCY_DIRECTORIES and not is_agent_memory(entry.path):
                yield entry.path
        elif _is_markdown(name) and not name.lower().endswith(".local.md"):
            yield entry.path


def _is_markdown(path: str) -> bool:
    return path.lower().endswith(SUFFIXES) or os.path.basename(path) in EDITOR_RULE_PATHS


def _is_valid_name(name: str) -> bool:
    """Return whether a name has neither control characters nor bytes that are not UTF-8."""
    return name.isprintable() or not re.search("[\x00-\x1f\ud800-\udfff]", name)


def read_markdown_file(path: str) -> DecodedText:
    """Return the text of a file, given its absolute path without links.

    Raises:
        UsageError: The file is a link, unreadable, too large, not text or a conflict copy. The
            message is a clause that starts with "it".
    """
    if is_conflict_copy(os.path.basename(path)):
        raise UsageError(f"it {CONFLICT_PROBLEM}")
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
    decoded = decode_bytes(data)
    if decoded.is_binary or decoded.is_damaged:
        raise UsageError("it is not text, or mixes encodings")
    return decoded
