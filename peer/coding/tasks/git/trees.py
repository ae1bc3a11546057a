"""Read the files of a git tree, and derive other trees from it, without a checkout."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import NamedTuple

from peer.coding.tasks.git.command import Git, split_paths
from peer.coding.tasks.git.objects import list_tree
from peer.platform.encoding import decode_losslessly
from peer.platform.temporary import open_temporary_directory

MAX_TEXT_BYTES = 1 << 20


class TreeEntry(NamedTuple):
    """A file, a symbolic link or a submodule."""

    mode: str
    object_id: str


class Tree:
    """The files of a commit or a tree.

    Attributes:
        git: The repository.
        name: The hash of the commit or the tree.
        entries: The entries of all directories, by path.
    """

    def __init__(self, git: Git, name: str) -> None:
        self.git = git
        self.name = name
        self.entries = {path: TreeEntry(*file[:2]) for path, file in list_tree(git, name).items()}
        self._texts: dict[str, str | None] = {}

    def read_text(self, path: str) -> str | None:
        """Return a file's text: "" if it is absent, None if it is too large or not regular."""
        entry = self.entries.get(path)
        if entry is None:
            return ""
        if path not in self._texts and entry.mode.startswith("100"):
            blob = self.git.run_bounded(
                "cat-file", "blob", entry.object_id, max_bytes=MAX_TEXT_BYTES
            )
            self._texts[path] = None if blob.error else decode_losslessly(blob.stdout)
        return self._texts.get(path)

    def search_files(self, pattern: str, *pathspecs: str) -> set[str]:
        """Return the text files with a line that matches a POSIX extended regular expression."""
        arguments = (
            "-lzIE",
            "--full-name",
            "--no-color",
            "--no-recurse-submodules",
            "-e",
            pattern,
            self.name,
            "--",
            *pathspecs,
        )
        matches = split_paths(self.git.run("grep", *arguments, max_status=1))
        return {match.partition(":")[2] for match in matches}

    def list_differences(self, other: Tree) -> list[str]:
        """Return the paths whose content, mode or existence differs in another tree."""
        return sorted({path for path, _ in self.entries.items() ^ other.entries.items()})

    def store_text(self, path: str, text: str) -> TreeEntry:
        """Write a blob, and return the entry that an existing file would have with that text."""
        blob = self.git.run("hash-object", "-w", "--stdin", stdin=text)
        return self.entries[path]._replace(object_id=blob)

    def replace_entries(self, entries: Mapping[str, TreeEntry | None]) -> str:
        """Write a tree in which some entries are replaced, or deleted by None; return its hash."""
        absent = TreeEntry("0", "0" * len(self.name))
        listing = "".join(
            f"{' '.join(entry or absent)}\t{path}\0" for path, entry in entries.items()
        )
        with open_temporary_directory("peer-tree-") as folder:
            index = os.path.join(folder, "index")
            self.git.run("read-tree", self.name, GIT_INDEX_FILE=index)
            self.git.run("update-index", "-z", "--index-info", stdin=listing, GIT_INDEX_FILE=index)
            return self.git.run("write-tree", GIT_INDEX_FILE=index)


def amend_tree(git: Git, commit: str, tree: str) -> str:
    """Return a commit with other files, but the same history and message, which checks may read."""
    parents, _, message = git.run("log", "-1", "--format=%P%n%B", commit).partition("\n")
    return git.create_commit(tree, parents.split(), "peer", message)
