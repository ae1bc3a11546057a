"""Find the paths that an insight cites and that a repository once had, but no longer has.

Absence alone says nothing, because insights also cite build output and system files. A cited path
may start in any directory, as a bare file name does. No cited text is passed to git.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from functools import cached_property
from itertools import takewhile

from peer.coding.lessons.triggers.paths import is_literal, list_cited_paths
from peer.home.repository import identify_repository, query_git
from peer.home.text import format_timestamp, one_line
from soma_protocol.messages import Insight
from soma_protocol.records import record, replace

MAX_COMMITS = 1_000  # Along first parents, so a merged branch counts as one.
MAX_REPORTED_PATHS = 3
_MAX_SCANNED_CHARS = 4_000  # Of an insight, for paths.
_MAX_RENAMES = 10
_MAX_SHOWN_PATH_CHARS = 120
_GIT_TIMEOUT_S = 1.5
# Only exact renames can be found without reading the files, which a partial clone lacks.
_DIFF_OPTIONS = ("-z", "-M100%", "--name-status", "--diff-filter=DR", "--ignore-submodules")


@record
class RemovedPath:
    """A file or directory that is gone.

    Attributes:
        path: Its path.
        at_ms: The time of the commit that removed it, or None if that is not committed yet.
        new_path: The path to which it was renamed without a change, or "".
    """

    path: str
    at_ms: int | None = None
    new_path: str = ""


class FileHistory:
    """The present and former files of a repository. Git runs only once they are needed."""

    def __init__(self, directory: str, commit: str = "", repository: str | None = None) -> None:
        """Choose the files to compare with.

        Args:
            directory: The top of a user's working tree, or with `commit` a git directory. It must
                never be a task's checkout.
            commit: The commit that has the present files, instead of the working tree.
            repository: The repository's identifier, if it is already known.
        """
        self._directory = directory
        self._commit = commit
        self._known_repository = repository

    def describe_removed(self, insight: Insight) -> str:
        """Return a line for each of the paths from `list_removed`."""
        return "\n".join(map(_describe_removal, self.list_removed(insight)))

    def list_removed(self, insight: Insight) -> list[RemovedPath]:
        """Return the first few removed paths that an insight cites or is limited to."""
        globs = insight.triggers.paths if insight.triggers else ()
        cited = [*list_cited_paths(insight.text[:_MAX_SCANNED_CHARS]), *globs]
        paths = list(dict.fromkeys(filter(None, map(_get_literal_prefix, cited))))
        if insight.repository is None:
            # A name such as `setup.py` in general advice does not mean this repository's file.
            paths = [path for path in paths if "/" in path]
        elif paths and insight.repository != self._repository:
            return []
        return list(filter(None, map(self._find_removal, paths)))[:MAX_REPORTED_PATHS]

    def _find_removal(self, path: str) -> RemovedPath | None:
        if self._is_on_disk(path) or not self._present_text or f"/{path}/" in self._present_text:
            return None
        if f"/{path}/" not in self._removed_text:
            return None
        removal = next(entry for name, entry in self._removed.items() if f"/{path}/" in f"/{name}/")
        parent, _, rest = f"/{removal.path}/".partition(f"/{path}/")
        if self._is_on_disk(f"{parent}/{path}"):  # It is still there, but no longer tracked.
            return None
        return replace(removal, path=path, new_path="" if rest else self._follow_renames(removal))

    def _follow_renames(self, removal: RemovedPath) -> str:
        path = removal.new_path
        for _ in range(_MAX_RENAMES):
            if self._files.get(path):
                return path
            path = self._removed[path].new_path if path in self._removed else ""
        return ""

    def _is_on_disk(self, path: str) -> bool:
        return not self._commit and os.path.lexists(os.path.join(self._directory, *path.split("/")))

    @cached_property
    def _repository(self) -> str | None:
        if self._known_repository or self._commit:
            return self._known_repository
        return identify_repository(self._directory, timeout_s=_GIT_TIMEOUT_S)

    @cached_property
    def _files(self) -> dict[str, bool]:
        """Whether each tracked file is present. Those outside a sparse checkout count as such."""
        if self._commit:
            names = self._query("ls-tree", "-rz", "--name-only", self._commit)
            return dict.fromkeys(names.split("\0")[:-1], True)
        marker = os.path.join(self._directory, ".git")
        if not (os.path.isfile(marker) or os.path.isfile(os.path.join(marker, "index"))):
            return {}  # Nothing is tracked yet.
        # A deleted file is listed for a second time, with the tag R.
        lines = self._query("ls-files", "-zt", "--cached", "--deleted").split("\0")[:-1]
        return {line[2:]: line[0] != "R" for line in lines}

    @cached_property
    def _present_text(self) -> str:
        return "\0".join(f"/{path}/" for path, is_present in self._files.items() if is_present)

    @cached_property
    def _removed_text(self) -> str:
        return "\0".join(f"/{path}/" for path in self._removed)

    @cached_property
    def _removed(self) -> dict[str, RemovedPath]:
        """The latest removal of each file, newest first."""
        options = ("--first-parent", "--parents", "--timestamp", f"--max-count={MAX_COMMITS}")
        log = self._query("rev-list", *options, self._commit or "HEAD", "--")
        commits = re.findall(r"(?m)^(\d{1,11}) (\w+) (\w+)", log)
        pairs = "".join(f"{commit} {parent}\n" for _, commit, parent in commits)
        changes = ""
        if not self._commit:
            changes = self._query("diff-index", "--cached", *_DIFF_OPTIONS, "HEAD", "--")
        changes += query_git(
            self._directory,
            ["diff-tree", "--stdin", "-r", *_DIFF_OPTIONS],
            input_text=pairs,
            timeout_s=_GIT_TIMEOUT_S,
            accepts_partial=True,
        )
        removed = {path: RemovedPath(path) for path in self._files if not self._files[path]}
        times_ms = {commit: int(seconds) * 1000 for seconds, commit, _ in commits}
        for removal in _parse_removals(changes, times_ms):
            removed.setdefault(removal.path, removal)
        return removed

    def _query(self, *arguments: str) -> str:
        return query_git(self._directory, arguments, timeout_s=_GIT_TIMEOUT_S)


def _parse_removals(changes: str, times_ms: dict[str, int]) -> Iterator[RemovedPath]:
    """Parse git's list of deletions and renames, in which each commit precedes its changes."""
    fields = iter(changes.split("\0")[:-1])
    at_ms = None
    for field in fields:
        if field in times_ms:
            at_ms = times_ms[field]
        elif path := next(fields, ""):
            yield RemovedPath(path, at_ms, next(fields, "") if field.startswith("R") else "")


def _get_literal_prefix(glob: str) -> str:
    """Return the components before the first wildcard, or "" if they could leave the checkout."""
    parts = list(takewhile(is_literal, filter(None, glob.split("/"))))
    return "" if ".." in parts or re.search(r"[:\\\0]", glob) else "/".join(parts)


def _describe_removal(removal: RemovedPath) -> str:
    change = "removed or renamed"
    if removal.new_path:
        change = f"renamed to {one_line(removal.new_path, _MAX_SHOWN_PATH_CHARS)}"
    when = "in an uncommitted change"
    if removal.at_ms is not None:
        when = f"on {format_timestamp(removal.at_ms)[:10]}"
    return f"{one_line(removal.path, _MAX_SHOWN_PATH_CHARS)} was {change} {when}"
