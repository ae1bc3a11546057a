"""Keep an engine from changing the files in its directory that give orders or run by themselves.

A sandbox protects a path by mounting it read-only, which needs a file or a directory there. A
missing one therefore gets an empty placeholder until the turn ends. A symbolic link cannot
be mounted, so its target is protected, and the link is put back if it was replaced. The files that
would run from any other path are set aside afterwards; see `peer.agents.snapshots.self_running`.

Placeholders and links are recorded first, outside the directory. After a kill, the next tick undoes
them before anything reads the directory.
"""

from __future__ import annotations

import glob
import json
import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path, PurePath
from typing import NamedTuple

from peer.agents.definition.directory import CHECKLIST_FILE, DEFINITION_FILE
from peer.agents.snapshots.self_running import (
    Baseline,
    record_baseline,
    set_aside,
    set_aside_new_files,
)
from peer.agents.snapshots.store import list_folder_states, locate_folder_state
from peer.agents.workspace.reader import list_skill_directories
from peer.engines.catalog import list_programs
from peer.engines.sandbox.paths import has_prefix
from peer.home.storage.paths import make_private_folder, write_private
from soma_protocol.errors import UsageError

_RECORD_FILE = "protection.json"  # In the agent's identity directory.
_FILES = (CHECKLIST_FILE, DEFINITION_FILE, ".mcp.json", ".envrc")
_DIRECTORIES = (".git", ".vscode")
_MAX_LINKS = 40  # As in Linux.


class Protection(NamedTuple):
    """The absolute paths that a sandbox must mount. All of them exist, and none contains a link.

    Attributes:
        read_only: The paths that must not change.
        pinned: Their parents inside the directory, which stay writable but must not be renamed.
    """

    read_only: tuple[str, ...] = ()
    pinned: tuple[str, ...] = ()


def protect_directory(
    folder: str, directory: str, sources: Iterable[str], search_path: Iterable[str] = ()
) -> AbstractContextManager[Protection]:
    """Return a context that yields the paths to protect, and then restores the directory.

    Args:
        folder: The agent's identity directory.
        directory: Its working directory.
        sources: Further files to protect. Those outside the directory are ignored.
        search_path: The entries of the user's PATH (SNAPSHOT-170).

    Raises:
        OSError: A placeholder or the record cannot be written.
        UsageError: The directory itself is on PATH.
    """
    programs = ((path, True) for path in _list_program_folders(directory, search_path))
    names = (*_list_standard_names(), *programs, *((source, False) for source in sources))
    return _protect_names(folder, directory, names)


def check_search_path(directory: str, search_path: Iterable[str]) -> None:
    """Raise the `UsageError` of `protect_directory`, without protecting anything."""
    list(_list_program_folders(directory, search_path))


def protect_write_folder(
    folder: str, path: str, files: Iterable[str], watched_folders: Iterable[str]
) -> AbstractContextManager[Protection]:
    """Like `protect_directory`, for the `write` folder at `path`, which gives the agent no orders.

    Only its repository becomes read-only, and those absolute `files` and `watched_folders` in it.
    """
    state = locate_folder_state(folder, path)
    make_private_folder(state)
    folders = (*watched_folders, *filter(os.path.lexists, [os.path.join(path, ".git")]))
    names = (*((name, True) for name in folders), *((name, False) for name in files))
    return _protect_names(state, path, names)


@contextmanager
def _protect_names(
    folder: str, directory: str, names: Iterable[tuple[str, bool]]
) -> Iterator[Protection]:
    """Protect some paths, each of which comes with whether it is a directory."""
    links: dict[str, str] = {}
    is_directory: dict[str, bool] = {}
    for name, is_folder in names:
        path = _resolve_links(directory, name, links)
        if path != directory and has_prefix(path, [directory]) and not os.path.islink(path):
            is_directory.setdefault(path, is_folder)
    read_only = [
        path for path in is_directory if not has_prefix(os.path.dirname(path), is_directory)
    ]
    links = {path: target for path, target in links.items() if not has_prefix(path, read_only)}
    parents = {str(parent) for path in (*read_only, *links) for parent in PurePath(path).parents}
    pinned = sorted(path for path in parents - {directory} if has_prefix(path, [directory]))
    missing = [path for path in (*pinned, *read_only) if not os.path.lexists(path)]
    dot_files = {parent: _list_dot_files(parent) for parent in (directory, *pinned, *read_only)}
    baseline = record_baseline(directory, [os.path.relpath(path, directory) for path in read_only])
    record = json.dumps([missing, dot_files, links, directory, baseline])
    write_private(os.path.join(folder, _RECORD_FILE), record.encode())
    try:
        for path in (*pinned, *read_only):
            if path in missing and is_directory.get(path, True):
                os.mkdir(path)
            elif path in missing:
                Path(path).touch()
        yield Protection(tuple(read_only), tuple(pinned))
    finally:
        _restore_record(folder)


def _list_standard_names() -> Iterator[tuple[str, bool]]:
    """Yield each top-level name that is always protected, and whether it is a directory."""
    paths = [*_FILES, *list_skill_directories()]
    for program in list_programs():
        paths += [path for group in program.repository_paths.values() for path in group]
    for path in paths:
        name = path.partition("/")[0]
        yield name, name != path or "." not in name
    yield from ((name, True) for name in _DIRECTORIES)


def _list_program_folders(directory: str, search_path: Iterable[str]) -> Iterator[str]:
    """Yield the folders in which conditions and other unconfined commands find programs."""
    for entry in filter(os.path.isabs, search_path):
        path = Path(os.path.realpath(entry))
        if path == Path(directory):
            raise UsageError(
                f"{directory} is on your PATH, so the engine could plant a program there",
                "remove it from PATH, and repeat `peer agent add`",
            )
        yield entry
        # The programs of `node_modules` and of a virtual environment load the code beside them.
        if path.name == ".bin" or os.path.isdir(path.parent / "lib"):
            yield str(path.parent)


def _resolve_links(directory: str, name: str, links: dict[str, str]) -> str:
    """Return the real path of a name, and add the replaceable links on the way to `links`."""
    path = directory
    parts = list(PurePath(name).parts)
    link_count = 0
    while parts and link_count <= _MAX_LINKS:
        path = os.path.normpath(os.path.join(path, parts.pop(0)))
        if os.path.islink(path) and (link_count := link_count + 1) <= _MAX_LINKS:
            target = os.readlink(path)
            if has_prefix(path, [directory]):
                links[path] = target
            parts[:0] = PurePath(target).parts
            path = os.path.dirname(path)
    return path


def restore_directory(folder: str) -> None:
    """After a turn, set aside the files that would run, remove placeholders and put back links.

    This covers the agent's directory and its `write` folders. A placeholder that the user has
    filled stays. No process of the turn may be running.

    Args:
        folder: The agent's identity directory.

    Raises:
        OSError: One of these has failed. The record is then kept for another attempt.
    """
    with ExitStack() as stack:  # A failure in one must not leave the others unsearched.
        for state in (folder, *list_folder_states(folder)):
            stack.callback(_restore_record, state)


def _restore_record(folder: str) -> None:
    record = Path(folder, _RECORD_FILE)
    try:
        missing, dot_files, links, *rest = json.loads(record.read_bytes())
    except FileNotFoundError, NotADirectoryError:  # `exists` would also hide an unreadable record.
        return
    directory, baseline = rest or (next(iter(dot_files)), None)  # Version 0.5 recorded neither.
    if baseline and os.path.isdir(directory) and not os.path.islink(directory):
        set_aside_new_files(folder, directory, Baseline(*baseline))
    # A program's own sandbox adds read-only placeholders, and may leave them behind too.
    for parent, earlier in dot_files.items():
        for path in set(_list_dot_files(parent)) - set(earlier):
            _remove_if_empty(path, unless_mode=stat.S_IWUSR)
    for path in reversed(missing):
        _remove_if_empty(path)
    for path in filter(_has_real_parent, links):
        if os.path.islink(path) and os.readlink(path) == links[path]:
            continue
        if os.path.lexists(path):
            set_aside(folder, directory, os.path.relpath(path, directory))
        os.symlink(links[path], path)
    record.unlink()


def _list_dot_files(directory: str) -> list[str]:
    return glob.glob(os.path.join(glob.escape(directory), ".*"))


def _remove_if_empty(path: str, unless_mode: int = 0) -> None:
    """Remove a file or a tree without content, unless a file has one of some permission bits."""
    if not _has_real_parent(path) or os.path.islink(path):
        return
    with suppress(OSError, RecursionError):  # An engine can nest directories to any depth.
        tree = list(os.walk(path, topdown=False))
        files = [os.path.join(parent, name) for parent, _, names in tree for name in names]
        files = files if tree else [path]
        if not any(
            status.st_size or status.st_mode & unless_mode for status in map(os.lstat, files)
        ):
            for file in files:
                os.unlink(file)
            for parent, _, _ in tree:
                os.rmdir(parent)


def _has_real_parent(path: str) -> bool:
    parent = os.path.dirname(path)
    return os.path.isdir(parent) and os.path.realpath(parent) == parent
