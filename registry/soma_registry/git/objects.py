"""Encode and decode git objects, and edit a tree without a working directory.

The formats are those of git's SHA-1 object database; see "Git Internals - Git Objects" in Pro Git.
Nothing is ever checked out, so hostile names and links cannot reach the file system.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from hashlib import sha1
from typing import NamedTuple

from soma_registry.git.remote import InvalidRefError, LargeFile, Remote

FILE = b"100644"
POINTER = b"100755"  # The blob names a large file instead of holding the content.
FOLDER = b"40000"
MAX_OBJECT_BYTES = 16 * 1024 * 1024
MAX_POINTER_BYTES = 100
MAX_TREE_ENTRIES = 500_000  # In all folders. A small push can repeat one folder at every path.

_MODES = (FILE, POINTER, FOLDER, b"120000", b"160000")  # The last two are links and submodules.
_TREE_ENTRY = re.compile(rb"([0-7]+) ([^\0]+)\0(.{20})", re.DOTALL)
_TRAILERS = re.compile(rb"\nSoma-Depth: (\d{1,15})\nSoma-Since: (\d{1,15})\n\Z")
_POINTER = re.compile(rb"soma-file ([0-9a-f]{40}) (\d{1,15})\n")


class Commit(NamedTuple):
    """One state of the shared folder.

    Attributes:
        id: The commit's id.
        tree: The id of its tree.
        depth: The number of commits since truncation of the history was last due.
        since_ms: The Unix time of that event, or None if no peer wrote this commit.
    """

    id: str
    tree: str
    depth: int = 0
    since_ms: int | None = None


class Node(NamedTuple):
    """A tree entry without its name: the file mode and the object's id."""

    mode: bytes
    id: str


# A folder that has been opened is a dictionary of its entries.
Folder = dict[str, "Node | Folder"]


def add_object(objects: dict[str, bytes], kind: str, content: bytes) -> str:
    """Encode a `blob`, `tree` or `commit`, store it in `objects` and return its id."""
    encoded = b"%s %d\0%s" % (kind.encode(), len(content), content)
    object_id = sha1(encoded, usedforsecurity=False).hexdigest()
    objects[object_id] = encoded
    return object_id


def add_tree(objects: dict[str, bytes], folder: Folder) -> str:
    """Encode a folder and its opened subfolders, store them in `objects` and return its id."""
    entries = {}
    for name, child in folder.items():
        node = Node(FOLDER, add_tree(objects, child)) if isinstance(child, dict) else child
        raw_name = name.encode("utf-8", "surrogateescape")
        sort_key = raw_name + b"/" if node.mode == FOLDER else raw_name
        entries[sort_key] = b"%s %s\0%s" % (node.mode, raw_name, bytes.fromhex(node.id))
    return add_object(objects, "tree", b"".join(entries[key] for key in sorted(entries)))


def add_commit(objects: dict[str, bytes], tree: str, parent: str, now_ms: int, body: str) -> str:
    """Encode a commit, store it in `objects` and return its id.

    Args:
        objects: Encoded objects by id.
        tree: The id of the commit's tree.
        parent: The id of its parent, or "" for none.
        now_ms: Its date, as Unix time.
        body: The message after the subject line.
    """
    identity = f"peer <peer@soma.invalid> {max(now_ms, 0) // 1000} +0000"
    lines = [f"tree {tree}"]
    if parent:
        lines.append(f"parent {parent}")
    lines += [f"author {identity}", f"committer {identity}", ""]
    lines += ["Update the shared folder [skip ci]", "", body, ""]
    return add_object(objects, "commit", "\n".join(lines).encode())


def format_trailers(depth: int, since_ms: int) -> str:
    """Return the end of a commit message, which records these two fields of `Commit`."""
    return f"Soma-Depth: {depth}\nSoma-Since: {max(since_ms, 0)}"


def read_commit(remote: Remote, commit_id: str) -> Commit:
    """Read a commit from the mirror, or raise `InvalidRefError` if the object is not one."""
    content = remote.read_object(commit_id, "commit")
    tree = re.match(rb"tree ([0-9a-f]{40})\n", content)
    if tree is None:
        raise InvalidRefError(
            "the git remote has a malformed commit", "run `peer member repair --remote`"
        )
    trailers = _TRAILERS.search(content)
    if trailers is None:
        return Commit(commit_id, tree[1].decode())
    return Commit(commit_id, tree[1].decode(), int(trailers[1]), int(trailers[2]))


def read_tree(remote: Remote, tree_id: str) -> dict[str, Node]:
    """Read the entries of a tree from the mirror, by name.

    Entries with an unusual mode are dropped. git may accept them but sort them as folders, so that
    the edited tree would be malformed.
    """
    return {
        name.decode("utf-8", "surrogateescape"): Node(mode, raw_id.hex())
        for mode, name, raw_id in _TREE_ENTRY.findall(remote.read_object(tree_id, "tree"))
        if mode in _MODES
    }


def check_entry_count(count: int) -> None:
    """Raise `InvalidRefError` if a commit has too many files and folders to keep in memory."""
    if count > MAX_TREE_ENTRIES:
        raise InvalidRefError(
            f"the git remote has over {MAX_TREE_ENTRIES} files", "run `peer member repair --remote`"
        )


def encode_pointer(file: LargeFile) -> bytes:
    """Return the content of the blob that stands for a large file in the tree."""
    return f"soma-file {file.commit} {file.size}\n".encode()


def decode_pointer(content: bytes) -> LargeFile | None:
    """Return the large file that a blob names, or None if the blob is malformed."""
    match = _POINTER.fullmatch(content)
    return LargeFile(match[1].decode(), int(match[2])) if match else None


class Tree:
    """The tree of one commit, which is read on demand and edited in memory."""

    def __init__(self, remote: Remote, commit: Commit) -> None:
        self.commit = commit
        self._remote = remote
        self._stored_ids: set[str] = set()
        self._entry_count = 0
        self.root = self._read_folder(commit.tree)

    def open_folder(self, parent: Folder, name: str) -> Folder | None:
        """Return the entries of a subfolder, or None if the name is missing or not a folder."""
        child = parent.get(name)
        if isinstance(child, Node) and child.mode == FOLDER:
            child = parent[name] = self._read_folder(child.id)
        return child if isinstance(child, dict) else None

    def find_folder(self, names: Sequence[str]) -> Folder | None:
        """Return the entries of the folder at a path, or None if there is none."""
        folder = self.root
        for name in names:
            child = self.open_folder(folder, name)
            if child is None:
                return None
            folder = child
        return folder

    def make_folder(self, names: Sequence[str]) -> Folder:
        """Return the entries of the folder at a path, creating it in place of any obstacle."""
        folder = self.root
        for name in names:
            child = self.open_folder(folder, name)
            if child is None:
                child = folder[name] = {}
            folder = child
        return folder

    def put(self, names: Sequence[str], node: Node) -> None:
        """Create or replace the entry at a path."""
        self.make_folder(names[:-1])[names[-1]] = node

    def remove(self, names: Sequence[str]) -> None:
        """Remove the entry at a path, if there is one."""
        (self.find_folder(names[:-1]) or {}).pop(names[-1], None)

    def encode(self) -> tuple[str, dict[str, bytes]]:
        """Return the id of the edited tree, and its new tree objects by id."""
        objects: dict[str, bytes] = {}
        tree_id = add_tree(objects, self.root)
        return tree_id, {key: objects[key] for key in objects.keys() - self._stored_ids}

    def _read_folder(self, tree_id: str) -> Folder:
        self._stored_ids.add(tree_id)
        entries = read_tree(self._remote, tree_id)
        self._entry_count += len(entries)
        check_entry_count(self._entry_count)
        return dict(entries)
