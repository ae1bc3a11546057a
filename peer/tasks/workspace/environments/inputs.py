"""Decide whether the changes between two trees can affect what setup leaves behind.

Reading a file and listing a directory are observed. A test for a file's existence is not, so a new
or deleted path also counts if it looks like configuration, or if setup has seen its name.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Sequence
from pathlib import PurePosixPath

from peer.ecosystems.table import is_dependency_file
from peer.git.command import Git, split_paths
from peer.git.patches import ABSENT_MODE
from peer.git.read_only import Change, list_changes
from peer.tasks.workspace.private_copy import add_parent_paths
from soma_protocol.records import record

MAX_NEW_NAMES = 200  # With more new or deleted paths, running setup is cheaper than a search.
_REGULAR_MODES = ({"100644"}, {"100755"})
_CONFIGURATION = re.compile(
    r"\..*|.*\.(toml|cfg|ini|in|json|ya?ml|gyp|lock|mk)|.*\.config\..*|.*file|pip\.py|venv\.py"
)
# An editable install reads these for the project's version and description.
_METADATA = re.compile(
    r"_*(init|version|about)_*\.\w+|(readme|licen[cs]e|change|history).*", re.IGNORECASE
)
_PROSE_AND_LOCKS = re.compile(
    r".*(\.(md|rst|lock|sum|gitignore)|-lock\.\w+)|(LICEN[CS]E|COPYING).*"
)


@record(kw_only=True)
class SetupInputs:
    """The parts of a tree on which a run of setup depended. The top directory's path is "".

    Attributes:
        tree: The hash of the tree.
        command: The commands that ran.
        read: The files that they opened or changed.
        listed: The directories that they listed.
        scanned: The directories that a package manager listed only to find the project.
        created: The outermost paths that they created.
    """

    tree: str
    command: str = ""
    read: Sequence[str] = ()
    listed: Sequence[str] = ()
    scanned: Sequence[str] = ()
    created: Sequence[str] = ()


def find_changed_input(git: Git, inputs: SetupInputs, tree: str) -> str:
    """Return a path because of which setup must run again for another tree, or "" if none."""
    changes = list_changes(git, inputs.tree, tree) if tree != inputs.tree else []
    read = set(inputs.read)
    for change in changes:
        if change.path in read or _is_always_input(change, inputs.command):
            return change.path
    paths = [change.path for change in changes if change.old_mode != change.new_mode]
    if not paths:
        return ""
    if len(paths) > MAX_NEW_NAMES:
        return paths[0]
    old_files = set(split_paths(git.run("ls-tree", "-r", "-z", "--name-only", inputs.tree)))
    kept = _list_directories(old_files) & _list_directories(old_files.symmetric_difference(paths))
    scripts = {path for path in read if not _PROSE_AND_LOCKS.fullmatch(path)}
    names = {}
    for path in paths:
        entry = path  # This becomes the outermost path that exists in only one of the trees.
        while posixpath.dirname(entry) not in kept:
            entry = posixpath.dirname(entry)
        if _is_entry_visible(inputs, entry, path, old_files):
            return path
        names[PurePosixPath(entry).stem] = path  # An import does not name the extension.
    return names.get(_find_mentioned_name(git, inputs, scripts, names), "")


def _is_always_input(change: Change, command: str) -> bool:
    return (
        {change.old_mode, change.new_mode} - {ABSENT_MODE} not in _REGULAR_MODES
        or is_dependency_file(change.path)
        or posixpath.basename(change.path) in (".gitattributes", ".gitmodules")
        or _has_word(command, change.path)
    )


def _is_entry_visible(inputs: SetupInputs, entry: str, path: str, files: Collection[str]) -> bool:
    """Return whether setup may notice a new or deleted entry, which is or contains `path`."""
    directory, name = posixpath.split(entry)
    if directory in inputs.listed or any(
        f"{created}/".casefold().startswith(f"{entry}/".casefold()) for created in inputs.created
    ):
        return True
    is_project = not directory or any(
        posixpath.dirname(file) == directory and is_dependency_file(file) for file in inputs.read
    )
    if is_project and (_CONFIGURATION.fullmatch(name) or path == f"{entry}/__init__.py"):
        return True
    if directory not in inputs.scanned:
        return False
    # A scanner is assumed to treat a file like the most similar ones in the same place.
    nearby = [file for file in files if not directory or file.startswith(f"{directory}/")]
    siblings = [
        file for file in nearby if (posixpath.dirname(file) == directory) == (entry == path)
    ]
    suffix = posixpath.splitext(path)[1]
    similar = {file for file in siblings if posixpath.splitext(file)[1] == suffix}
    if not (similar or is_project):
        similar = set(nearby)
    read = similar.intersection(inputs.read)
    if read and read == similar and not is_project:
        return True
    return not all(
        is_dependency_file(file) or _METADATA.fullmatch(posixpath.basename(file)) for file in read
    )


def _find_mentioned_name(
    git: Git, inputs: SetupInputs, scripts: Collection[str], names: Collection[str]
) -> str:
    """Return one of the names that is a word in the command or in a script, or ""."""
    for name in names:
        if "\n" in name or _has_word(inputs.command, name):
            return name
    if not scripts:
        return ""
    arguments = ["--literal-pathspecs", "grep", "-zowIF", "-f", "-", inputs.tree, "--"]
    if len(scripts) <= MAX_NEW_NAMES:  # The length of a command line is limited.
        arguments += scripts
    matches = git.run(*arguments, stdin="\n".join(names), max_status=1)
    for path, name in re.findall(r"\w+:([^\0]*)\0(.*)", matches):
        if path in scripts:
            return str(name)
    return ""


def _has_word(text: str, word: str) -> bool:
    return word in text and bool(re.search(rf"(?<!\w){re.escape(word)}(?!\w)", text))


def _list_directories(files: Collection[str]) -> set[str]:
    return {"", *add_parent_paths(map(posixpath.dirname, files))}
