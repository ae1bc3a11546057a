"""Decide from file contents whether a commit has a change, however the change got there.

Most answers follow from the hashes of the files. The others take a three-way merge of one file,
which runs no merge driver and writes to no repository.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from enum import IntEnum
from functools import cache, lru_cache
from pathlib import Path
from typing import NamedTuple

from peer.extensions.engines.git.command import Git, split_paths
from peer.kernel.platform.temporary import open_temporary_directory

_MAX_TEXT_BYTES = 4 << 20
_MAX_CACHED_TEXTS = 64
_MAX_PATHSPEC_CHARS = 16_000  # Windows limits a command line to twice that.


class Presence(IntEnum):
    """The degree to which a commit has a change."""

    MISSING = 0  # A part of it could still be applied.
    EDITED = 1  # Its lines were changed, but in another way.
    BLENDED = 2  # Its lines are all there, directly next to other changes.
    EXACT = 3


class Entry(NamedTuple):
    """A version of a file. Both fields are empty if the file does not exist."""

    mode: str = ""
    blob: str = ""


class Change(NamedTuple):
    """The difference between two commits in some paths, each with its old and its new version."""

    old: str
    new: str
    files: Mapping[str, tuple[Entry, Entry]]

    def reverse(self) -> Change:
        """Return the change that undoes this one."""
        return Change(
            self.new, self.old, {path: (new, old) for path, (old, new) in self.files.items()}
        )


def read_changes(git: Git, commits: Collection[str]) -> dict[str, Change]:
    """Return the change of each commit that exists and has exactly one parent."""
    stdin = "".join(f"{commit}\n" for commit in commits)
    listing = git.run(
        "rev-list", "--ignore-missing", "--no-walk", "--parents", "--stdin", stdin=stdin
    )
    parents = dict(line.split() for line in listing.splitlines() if line.count(" ") == 1)
    files: dict[str, dict[str, tuple[Entry, Entry]]] = {commit: {} for commit in parents}
    stdin = "".join(f"{commit}\n" for commit in parents)
    fields = iter(split_paths(git.run("diff-tree", "--stdin", "-r", "-z", stdin=stdin)))
    commit = ""
    for field in fields:
        if field.startswith(":"):
            files[commit][next(fields)] = _parse_entries(field)
        else:
            commit = field
    return {commit: Change(parent, commit, files[commit]) for commit, parent in parents.items()}


def limit_pathspecs(paths: Collection[str]) -> list[str]:
    """Return paths as arguments for git, or none, which selects all, if they are too many."""
    return list(paths) if sum(len(path) + 3 for path in paths) <= _MAX_PATHSPEC_CHARS else []


def _parse_entries(header: str) -> tuple[Entry, Entry]:
    """Return the old and the new version in a line of git's raw diff format."""
    old_mode, new_mode, old_blob, new_blob, status = header[1:].split()
    return (
        Entry() if status == "A" else Entry(old_mode, old_blob),
        Entry() if status == "D" else Entry(new_mode, new_blob),
    )


class ChangeMatcher:
    """Compares changes with commits, and caches everything that it reads."""

    def __init__(self, git: Git, paths: Collection[str]) -> None:
        """Prepare for changes within `paths`, using a runner that takes pathspecs literally."""
        self._git = git
        self._paths = paths
        self._entries = cache(self._read_entries)
        self._renames = cache(self._read_renames)
        self._text = lru_cache(_MAX_CACHED_TEXTS)(self._read_text)
        self._match_text = cache(self._merge_text)

    def read_change(self, old: str, new: str, paths: Collection[str]) -> Change:
        """Return the difference between two commits in some paths."""
        pairs = {path: (self._get_entry(old, path), self._get_entry(new, path)) for path in paths}
        return Change(old, new, {path: pair for path, pair in pairs.items() if pair[0] != pair[1]})

    def contains(self, commit: str, change: Change, degree: Presence = Presence.BLENDED) -> bool:
        """Return whether a commit has every file's change at least to some degree."""
        return all(
            self._contains_file(old, new, current, degree)
            for old, new, current in self._list_versions(commit, change)
        )

    def _list_versions(self, commit: str, change: Change) -> Iterator[tuple[Entry, Entry, Entry]]:
        for path, (old, new) in change.files.items():
            current = self._get_entry(commit, path)
            if old.blob and not current.blob:
                name, renamed = self._renames(change.old, commit).get(path, (path, current))
                if name not in change.files:  # Otherwise the change itself renames the file.
                    current = renamed
            yield old, new, current

    def _contains_file(self, old: Entry, new: Entry, current: Entry, degree: Presence) -> bool:
        if current.mode == old.mode != new.mode:
            return False
        if new.blob in (old.blob, current.blob):
            return bool(current.blob) == bool(new.blob)
        if current.blob == old.blob or not (current.blob and new.blob):
            return False
        return self._match_text(old.blob, new.blob, current.blob, degree)

    def _merge_text(
        self, old_blob: str, new_blob: str, current_blob: str, degree: Presence
    ) -> bool:
        old, new, current = map(self._text, (old_blob, new_blob, current_blob))
        if old is None or new is None or current is None:
            return degree <= Presence.EDITED
        before, after, lines = (Counter(text.splitlines()) for text in (old, new, current))
        added = after - before
        if degree > Presence.EDITED and not all(line in lines for line in added):
            return False
        is_blended = (
            any(line.strip() for line in added)
            and all(lines[line] >= after[line] for line in added)
            and all(lines[line] <= after[line] for line in before - after)
        )
        may_conflict = degree <= (Presence.BLENDED if is_blended else Presence.EDITED)
        with open_temporary_directory("peer-match-") as folder:
            paths = [Path(folder, name) for name in ("current", "old", "new")]
            for path, text in zip(paths, (current, old, new), strict=True):
                path.write_bytes(text)
            side = "--ours" if may_conflict else "--theirs"
            return self._git.run_binary("merge-file", "-p", side, *map(str, paths)) == current

    def _read_text(self, blob: str) -> bytes | None:
        """Return a file's content, or None if it is binary, too large or not in a partial clone."""
        if not blob:
            return b""
        output = self._git.run_bounded("cat-file", "blob", blob, max_bytes=_MAX_TEXT_BYTES)
        return None if output.error or b"\0" in output.stdout else output.stdout

    def _get_entry(self, commit: str, path: str) -> Entry:
        return self._entries(commit).get(path, Entry())

    def _read_entries(self, commit: str) -> dict[str, Entry]:
        options = ("-r", "-z", "--full-tree", commit, "--", *limit_pathspecs(self._paths))
        rows = (row.split("\t", 1) for row in split_paths(self._git.run("ls-tree", *options)))
        return {path: Entry(*header.split()[::2]) for header, path in rows if path in self._paths}

    def _read_renames(self, old: str, new: str) -> dict[str, tuple[str, Entry]]:
        """Return the new name and version of each renamed file, by its old name."""
        options = ("-r", "-z", "-M", "--diff-filter=R")
        fields = split_paths(self._git.query("diff-tree", *options, old, new))
        rows = zip(fields[::3], fields[1::3], fields[2::3], strict=True)
        return {source: (name, _parse_entries(header)[1]) for header, source, name in rows}
