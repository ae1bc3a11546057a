"""Merge git trees in a mirror, and find the conflict markers that such a merge has left.

Merges never run in a checkout, where git would start the merge drivers that it configures. A
mirror configures none, so only git's built-in drivers, such as `union`, are available.
"""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager

from peer.coding.tasks.git.command import Git, GitError, join_paths, split_paths
from peer.coding.tasks.git.mirror import TaskMirror
from peer.coding.tasks.git.objects import list_changes, list_tree
from peer.platform.encoding import encode_losslessly
from soma_protocol.records import record

# Git labels both sides with the hashes of the temporary commits.
_MARKER = "^(<{7,}|>{7,}) [0-9a-f]{40}"
_MOVED_ASIDE = re.compile(r"~[0-9a-f]{40,64}$")  # A file whose path a directory has taken.
_ANY_MARKER = re.compile(r"^(?:<{7}|>{7})(?: .*)?\r?$|^={7}\r?$", re.MULTILINE)
_MAX_INSPECTED_FILES = 200


@record
class MergeResult:
    """The result of a three-way merge.

    Attributes:
        tree: The hash of the merged tree, which may contain conflict markers.
        conflicts: The paths that conflict. They are untrusted.
    """

    tree: str
    conflicts: tuple[str, ...] = ()


def merge_trees(
    mirror: TaskMirror,
    base: str,
    ours: str,
    theirs: str,
    *,
    attributes_from: str = "",
    labels: tuple[str, str] | None = None,
) -> MergeResult:
    """Apply the change from `base` to `theirs` to `ours`, whatever their histories are.

    Args:
        mirror: The repository that has all three, each of which is a commit or a tree.
        base: The starting point of the change.
        ours: The state to which it is applied.
        theirs: The end of the change.
        attributes_from: The commit whose `.gitattributes` files apply. The default is `ours`.
        labels: The names of `ours` and `theirs` in conflict markers. They become temporary refs,
            so concurrent merges need different ones. `list_leftover_markers` ignores them.

    Raises:
        GitError: An object is missing.
    """
    base_tree, our_tree, their_tree = mirror.git.resolve_trees(base, ours, theirs)
    if our_tree in (base_tree, their_tree):
        return MergeResult(their_tree)
    if their_tree == base_tree:
        return MergeResult(our_tree)
    ancestor = mirror.git.create_commit(base_tree, [], "peer", "base")
    sides = [
        mirror.git.create_commit(tree, [ancestor], "peer", "side")
        for tree in (our_tree, their_tree)
    ]
    arguments = ("--write-tree", "-z", "--name-only", "--no-messages", *(labels or sides))
    with _open_attributes(mirror, attributes_from or ours) as git, ExitStack() as refs:
        for label, commit in zip(labels or (), sides, strict=False):
            mirror.git.run("update-ref", f"refs/{label}", commit)
            refs.callback(mirror.git.run, "update-ref", "-d", f"refs/{label}")
        # Status 1 stands for conflicts, and for some errors, after which there is no output.
        output = git.run(
            "-c", "core.attributesFile=../global", "merge-tree", *arguments, max_status=1
        )
    if not output:
        raise GitError("git merge-tree: no result")
    tree, *conflicts = split_paths(output)
    return MergeResult(tree, tuple(dict.fromkeys(filter(None, conflicts))))


def list_leftover_markers(
    mirror: TaskMirror, old: str, new: str, conflicted_paths: Collection[str] = ()
) -> list[str]:
    """Return the paths in which a change adds the traces of an unresolved `merge_trees`.

    Args:
        mirror: The repository that has both trees or commits.
        old: The state before the change.
        new: The state after it.
        conflicted_paths: Paths that are known to have had a conflict. Only there does any marker
            count, because tests and documents can contain markers on purpose.
    """
    command = ("diff-tree", "-r", "-z", "--name-only", "--no-renames", "--diff-filter=d")
    changed = [change.path for change in list_changes(mirror.git, old, new) if int(change.new_mode)]
    marked = split_paths(mirror.git.run(*command, "--text", f"-G{_MARKER}", old, new))
    leftovers = [path for path in changed if _MOVED_ASIDE.search(path)]
    candidates = [path for path in changed if path in conflicted_paths or path in marked]
    for path in candidates[:_MAX_INSPECTED_FILES]:
        before, after = (
            _count_markers(mirror.git.query("cat-file", "blob", f"{name}:{path}"))
            for name in (old, new)
        )
        if after > before:
            leftovers.append(path)
    return leftovers + [path for path in candidates[_MAX_INSPECTED_FILES:] if path in marked]


def _count_markers(text: str) -> int:
    """Count the conflict markers in a text, except for the underlines of headings."""
    text = re.sub(r"(?m)^(\r?\n|\A)[^\r\n]{7}\r?\n={7}\r?$", "", text)
    return len(_ANY_MARKER.findall(text))


@contextmanager
def _open_attributes(mirror: TaskMirror, commit: str) -> Iterator[Git]:
    """Yield a runner that sees the user's attributes, which git ignores in a bare repository.

    Its working tree holds only the `.gitattributes` files of a commit. The user's global attributes
    are in the file `../global`.
    """
    rules = mirror.read_rules()
    names = list_tree(mirror.git, commit)
    paths = [name for name in names if name.rpartition("/")[2] == ".gitattributes"]
    with tempfile.TemporaryDirectory(prefix="merge-", dir=mirror.path) as temporary:
        directory = os.path.join(temporary, "tree")
        os.mkdir(directory)
        with open(os.path.join(temporary, "global"), "wb") as file:
            file.write(encode_losslessly(rules.global_attributes))
        git = Git.isolated(
            directory,
            GIT_DIR=mirror.path,
            GIT_WORK_TREE=directory,
            GIT_INDEX_FILE=os.path.join(temporary, "index"),
        )
        if paths:
            git.run("read-tree", commit)
            git.run("checkout-index", "-z", "--stdin", stdin=join_paths(paths))
        yield git
