"""Set aside the files that an engine has written and that the user's programs would run unasked.

A sandbox can protect only the paths that are known in advance. So the whole directory is searched
before and after a turn, including the parts that snapshots skip, and each such file that is new or
changed is renamed to `NAME.set-aside`. Nothing is deleted, because the user may have written it.

A repository in a `.git` directory stays usable: only its hooks, and a configuration with more than
the settings of a plain clone, are set aside. Any other directory must not become a repository.
"""

from __future__ import annotations

import hashlib
import os
import re
import stat
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import NamedTuple

from peer.agents.snapshots.scan import GIT_SETTINGS, fold_name, list_parents, make_stamp
from peer.agents.snapshots.tracking import report_set_aside
from peer.platform.deletion import make_accessible
from peer.platform.untrusted_trees import OpenDirectory, open_parent, open_tree

SUFFIX = ".set-aside"
_MAX_DEPTH = 64
_MAX_READ_BYTES = 64 << 10
_MAX_STEM_CHARS = 50
# The files and directories of shells, git hooks, editors and agent programs, at any depth.
_NAMES = r"""(?sx)\.(
    envrc(\.local)?|direnv|autoenv.*|mise(\..*toml)?|rtx\.toml|devcontainer(\.json)?
    |git[-_]?hooks|husky|huskyrc.*|lefthook.*|pre-commit-config\.ya?ml
    |vscode|idea|zed|helix|dir-locals.*\.el|exrc|[nl]?vimrc|nvim\.lua|lazy\.lua
    |mcp\.json|claude|claude-plugin|codex|gemini|opencode|cursor|windsurf|roo|continue|kiro
    |amazonq|junie|qwen|aider\.conf\.yml
    )|mise\.(.*\.)?toml|lefthook(-local)?\.\w+|opencode\.jsonc?|.*\.code-workspace"""
_HEAD = rb"ref:|[0-9a-fA-F]{40}"
_PLAIN_CONFIG = rb"""(?x)(
     \[core\]\n(\t(repositoryformatversion|filemode|bare|logallrefupdates|ignorecase|symlinks
        |precomposeunicode)\ =\ \w+\n)*
    |\[remote\ "[\w.-]+"\]\n(\t(url\ =\ (https?://|git@)\w|fetch\ =\ )[\w.+*/:@~-]+\n)*
    |\[branch\ "[\w./-]+"\]\n(\t(remote\ =\ \w+|merge\ =\ [\w./-]+)\n)*
    |\[user\]\n(\t(name|email)\ =\ [^\\\r\n]*\n)*
    )*"""
_NAME_PATTERN = re.compile(_NAMES)


class Baseline(NamedTuple):
    """The state of a directory before a turn. All paths are relative to it.

    Attributes:
        protected: The paths that the engine cannot write, so that any change is the user's.
        targets: The paths to which the user's links give a name that runs.
        digests: A digest of each file that runs by itself.
    """

    protected: Collection[str]
    targets: Collection[str]
    digests: Mapping[str, str]


class _Search:
    """Finds the files that run by themselves, and the directories that are too deep to search."""

    def __init__(self, root: str, protected: Collection[str], targets: Collection[str]) -> None:
        self.digests: dict[str, str] = {}
        self.link_targets: set[str] = set()
        self.deep_paths: list[str] = []
        self._root = root
        self._protected = set(protected)
        # After a move, the file system may ignore case, and take `agents.md` for `AGENTS.md`.
        self._targets = set(map(fold_name, (*targets, *protected)))
        self._has_name = _NAME_PATTERN.fullmatch

    def run(self, start: str = "") -> _Search:
        """Search the root, or one of its subdirectories."""
        if not os.access(self._root, os.R_OK | os.X_OK):
            make_accessible(self._root)
        with open_tree(self._root) as directory:
            if start:
                self._enter(directory, start, start, runs=False)
            else:
                self._search(directory, "", runs=False)
        return self

    def _enter(self, parent: OpenDirectory, name: str, path: str, *, runs: bool) -> None:
        # The engine runs as the user, so it cannot have written what stays closed.
        with suppress(FileNotFoundError, PermissionError):
            parent.unlock(name, stat.S_IRUSR | stat.S_IXUSR)
            if path.count("/") >= _MAX_DEPTH:
                self.deep_paths.append(path)
                return
            with parent.enter(name) as directory:
                self._search(directory, f"{path}/", runs=runs)

    def _search(self, directory: OpenDirectory, prefix: str, *, runs: bool) -> None:
        entries = [(fold_name(entry.name), entry) for entry in directory.scan()]
        heads = [
            entry.name
            for name, entry in entries
            if name == "head" and _is_head(directory, entry.name)
        ]
        folded_prefix = fold_name(prefix)
        parents = folded_prefix.split("/")[:-1]
        is_in_git = ".git" in parents
        is_repository = parents[-1:] == [".git"] or bool(heads)
        for name, entry in entries:
            path = prefix + entry.name
            if path in self._protected:
                continue
            is_running = runs or folded_prefix + name in self._targets or bool(self._has_name(name))
            is_running |= is_repository and name in GIT_SETTINGS
            if entry.is_dir(follow_symlinks=False):
                self._enter(directory, entry.name, path, runs=is_running)
            elif is_running or name == ".git" or (entry.name in heads and not is_in_git):
                is_inert = name.endswith((SUFFIX, ".sample"))
                if not is_inert and (digest := self._digest(directory, entry.name, path)):
                    self.digests[path] = digest

    def _digest(self, directory: OpenDirectory, name: str, path: str) -> str:
        """Return a text that changes with the effect of a file, or "" if it has no effect."""
        status = directory.find_status(name)
        if status is None or (stat.S_ISREG(status.st_mode) and not status.st_size):
            return ""
        with suppress(OSError, RecursionError):
            if stat.S_ISLNK(status.st_mode):
                target = os.path.realpath(os.path.join(self._root, path))
                if not target.endswith(".md"):  # The user may show the notes to another program.
                    self.link_targets.add(os.path.relpath(target, self._root))
                return target
            content = directory.read(name, _MAX_READ_BYTES)
            if name == "config" and re.fullmatch(_PLAIN_CONFIG, content):
                return ""
            return f"{hashlib.sha256(content).hexdigest()} {status.st_mode & stat.S_IXUSR}"
        return str(make_stamp(status))


def _is_head(directory: OpenDirectory, name: str) -> bool:
    """Return whether git could take an entry for the HEAD of a repository."""
    status = directory.find_status(name)
    if status is None or stat.S_ISDIR(status.st_mode):
        return False
    with suppress(OSError):
        content = directory.read(name, _MAX_READ_BYTES)
        return stat.S_ISLNK(status.st_mode) or bool(re.match(_HEAD, content))
    return True


def select_self_running(paths: Collection[str]) -> list[str]:
    """Return those of a tree's relative paths whose names could make a program run them unasked."""
    folded = set(map(fold_name, paths))

    def runs(path: str) -> bool:
        parent, slash, name = fold_name(path).rpartition("/")
        is_git_setting = name in GIT_SETTINGS and f"{parent}{slash}head" in folded
        return is_git_setting or bool(re.fullmatch(_NAMES, name))

    kept = (path for path in paths if not path.endswith(SUFFIX))
    return [path for path in kept if any(map(runs, (path, *list_parents(path))))]


def record_baseline(root: str, protected: Collection[str]) -> Baseline:
    """Search an agent's directory, except for some relative paths. May raise `OSError`."""
    targets: set[str] = set()
    while not (search := _Search(root, protected, targets).run()).link_targets <= targets:
        targets |= search.link_targets
    return Baseline(protected, sorted(targets), search.digests)


def set_aside_new_files(folder: str, root: str, baseline: Baseline) -> None:
    """Set aside each file that runs by itself and differs from a baseline (SNAPSHOT-7).

    Args:
        folder: The agent's identity directory.
        root: Its working directory. No process of its turn may be running.
        baseline: Its state before the turn.

    Raises:
        OSError: The directory cannot be searched, or a file cannot be renamed.
    """
    starts = [""]
    while starts:
        search = _Search(root, baseline.protected, baseline.targets).run(starts.pop())
        paths = [
            path for path, digest in search.digests.items() if baseline.digests.get(path) != digest
        ]
        if paths or search.deep_paths:
            report_set_aside(folder, [*paths, *search.deep_paths])
        for path in paths:
            _rename(root, path)
        starts += [_rename(root, path, is_moved_up=True) for path in search.deep_paths]


def set_aside(folder: str, root: str, path: str) -> None:
    """Report and set aside one relative path, as `set_aside_new_files` does."""
    report_set_aside(folder, [path])
    _rename(root, path)


def _rename(root: str, path: str, *, is_moved_up: bool = False) -> str:
    """Rename an entry, or move it to the top of `root`, and return its new name."""
    with open_tree(root) as top, open_parent(root, path) as (parent, name):
        target = top if is_moved_up else parent
        stem = name[:_MAX_STEM_CHARS]
        new_name, number = stem + SUFFIX, 1
        while target.find_status(new_name):
            number += 1
            new_name = f"{stem}.{number}{SUFFIX}"
        parent.move(name, target, new_name)
    return new_name
