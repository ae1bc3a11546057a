"""List and compare trees, and read blobs. A process asks git once for each answer; see `facts`."""

from __future__ import annotations

import io
from collections.abc import Sequence
from typing import NamedTuple

from peer.coding.tasks.git.command import SUBMODULE_MODE, Git, GitError, split_paths
from peer.platform.encoding import decode_losslessly
from soma_protocol.records import record

_MAX_LISTING_BYTES = 256 << 20  # About two million files.


class ListedFile(NamedTuple):
    """A file, link or submodule in a tree. The size of a submodule is 0."""

    mode: str
    object_id: str
    size_bytes: int


@record
class Change:
    """A path that differs between two git trees. Modes and hash are zeros where it is absent."""

    path: str
    old_mode: str
    new_mode: str
    new_hash: str

    @property
    def is_added(self) -> bool:
        """Whether the change creates the path, which the old git tree lacks."""
        return int(self.old_mode) == 0


def list_tree(git: Git, name: str) -> dict[str, ListedFile]:
    """Return the entries of all directories of a tree or a commit, by path.

    Raises:
        GitError: The repository lacks the tree or some of its files, or has too many.
    """
    tree = git.recall_tree(name)
    output = git.facts.get("list", name) or git.facts.get("list", tree)
    if output is None:
        arguments = ("ls-tree", "-r", "-z", "-l", "--full-tree", name)
        listing = git.run_bounded(*arguments, max_bytes=_MAX_LISTING_BYTES)
        if listing.error:
            raise GitError(f"cannot list the files of {name[:12]}: {listing.error}")
        output = listing.stdout
    entries = {}
    for line in split_paths(decode_losslessly(output)):
        summary, _, path = line.partition("\t")
        mode, _, object_id, size = summary.split()
        if mode != SUBMODULE_MODE and not size.isdigit():
            raise GitError(f"the repository lacks the object {object_id}")
        entries[path] = ListedFile(mode, object_id, int(size) if size.isdigit() else 0)
    git.facts.add("list", tree, output=output)
    return entries


def list_changes(git: Git, old_tree: str, new_tree: str) -> list[Change]:
    """Return the files, links and submodules that differ between two trees or commits."""
    trees = (git.recall_tree(old_tree), git.recall_tree(new_tree))
    output = git.facts.get("changes", *trees)
    if output is None:
        options = ("-r", "-z", "--raw", "--no-renames", "--ignore-submodules=none")
        output = git.run_binary("diff-tree", *options, old_tree, new_tree)
        git.facts.add("changes", *trees, output=output)
    fields = split_paths(decode_losslessly(output))
    changes = []
    for summary, path in zip(fields[::2], fields[1::2], strict=True):
        old_mode, new_mode, _, new_hash, _ = summary.removeprefix(":").split()
        changes.append(Change(path, old_mode, new_mode, new_hash))
    return changes


def read_blob(git: Git, name: str, max_bytes: int) -> bytes:
    """Return the content of a blob, or raise GitError if it is missing or too large."""
    content = git.facts.get("blob", name)
    if content is None or len(content) > max_bytes:
        output = git.run_bounded("cat-file", "blob", name, max_bytes=max_bytes)
        if output.error:
            raise GitError(output.error)
        content = output.stdout
        git.facts.add("blob", name, output=content)
    return content


def read_blobs(git: Git, hashes: Sequence[str]) -> list[bytes]:
    """Return the contents of blobs with one run of git. The caller limits their sizes.

    Raises:
        GitError: The repository lacks one of them.
    """
    command = ("cat-file", "--batch=%(objectsize)")
    output = io.BytesIO(git.run_binary(*command, stdin="\n".join(hashes)) if hashes else b"")
    try:
        return [output.read(int(output.readline()) + 1)[:-1] for _ in hashes]
    except ValueError as error:
        raise GitError("the repository lacks a file of the commit; fetch it again") from error
