"""Find the files of a checkout that a search for a program or for a Python module would reach."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from peer.coding.code.git.patches import EXECUTABLE_MODE
from peer.coding.tasks.git.command import LINK_MODE, Git, find_git
from peer.coding.tasks.git.objects import list_changes
from peer.platform import INHERITED_PATH
from peer.platform.programs import WINDOWS_SUFFIXES, absolute_path_entries, find_program

_MODULE = re.compile(r"(\w+)(/__init__)?\.(py[cw]?|([\w-]+\.)?(so|pyd))")


def is_program(path: str, mode: str) -> bool:
    """Return whether a shell can start a file with this git mode."""
    return mode in (EXECUTABLE_MODE, LINK_MODE) or path.lower().endswith(WINDOWS_SUFFIXES)


def list_user_entries() -> set[str]:
    """Return the entries of PATH, including those that this process no longer searches."""
    return set(map(os.path.expanduser, (*INHERITED_PATH, *os.get_exec_path())))


def list_link_targets(directory: str) -> Iterator[str]:
    """Yield the resolved target of each symbolic link in a directory, if that can be read."""
    with suppress(OSError), os.scandir(directory) as entries:
        yield from (os.path.realpath(entry) for entry in entries if entry.is_symlink())


def can_shadow_tool(path: str, checkouts: Iterable[Path] = ()) -> bool:
    """Return whether a path names a module of Python, of an installed package or of a script.

    `python -m` searches the current directory first, also for the imports of the tool that it runs.
    """
    if not (match := _MODULE.fullmatch(path)):
        return False
    name = match[1]
    with suppress(OSError), open(find_program(name) or "", "rb") as program:
        if program.read(2) == b"#!":  # A version manager's shim does not reveal its packages.
            return True
    prefixes = {Path(entry).parent for entry in absolute_path_entries()}
    prefixes.update(file.parent for top in checkouts for file in top.glob("*/pyvenv.cfg"))
    return name in sys.stdlib_module_names or any(
        os.path.exists(packages / file)
        for prefix in prefixes
        for packages in (*prefix.glob("lib/python*/*-packages"), prefix / "Lib/site-packages")
        for file in (name, f"{name}.py")
    )


def exclude_changed_programs(top: str, git: Git, old: str, new: str) -> None:
    """Remove the directories from this process's PATH in which a change would put a program.

    Call this before the working tree `top` gets the change between two commits (GATE-7).
    """
    programs = {
        Path(os.path.join(os.path.realpath(top), change.path).casefold())
        for change in list_changes(git, old, new)
        if is_program(change.path, change.new_mode)
    }
    if not programs:
        return
    kept = []
    git_directory = os.path.dirname(find_git())
    for entry in absolute_path_entries():
        # A link to an unrelated program must not make git itself unavailable.
        links = [find_git()] if entry == git_directory else list_link_targets(entry)
        paths = {Path(path.casefold()) for path in (entry, *map(os.path.realpath, (entry, *links)))}
        ancestors = {parent for path in paths for parent in (path, *path.parents)}
        if not any(program in ancestors or program.parent in paths for program in programs):
            kept.append(entry)
    os.environ["PATH"] = os.pathsep.join(kept) or os.defpath
