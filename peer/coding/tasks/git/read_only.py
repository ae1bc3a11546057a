"""Refuse results that change filtered files or submodules.

A `filter` attribute (git-crypt, Git LFS) means that a file must pass through a program before it is
stored. Tasks run no such program, so committing the file would store a secret unencrypted. A
submodule's commits live in another repository, which a result cannot carry.

A path counts as filtered if it is so before the change, after it, or in any reference commit. A
task therefore gains nothing by removing the attribute, in the same attempt or in an earlier one.
On the submitter, the uncommitted attributes in the user's working tree and index count as well.

The user's ignored files are read-only too: `git switch` and `git merge` overwrite them silently.
"""

from __future__ import annotations

import codecs
import os
from collections.abc import Collection, Sequence

from peer.coding.tasks.git.command import (
    NO_FILTER,
    SUBMODULE_MODE,
    Git,
    join_paths,
    split_paths,
)
from peer.coding.tasks.git.mirror import StagingRepository
from peer.coding.tasks.git.objects import Change, list_changes, list_tree
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.git.user_repository import UserRepository
from peer.platform.encoding import encode_losslessly
from peer.platform.temporary import open_temporary_directory
from soma_protocol.errors import SomaError

REGULAR_FILE_MODES = ("100644", "100755")

_ATTRIBUTES_FILE = ".gitattributes"
_BYTE_ORDER_MARKS = (codecs.BOM_UTF8, codecs.BOM_UTF16_BE, codecs.BOM_UTF16_LE)


class ChangeRefusedError(SomaError):
    """A result cannot be committed. The message tells the agent what to correct."""


def check_read_only_paths(
    staging: StagingRepository,
    parent: str,
    tree: str,
    references: Collection[str],
    repository: UserRepository | None,
) -> None:
    """Verify that a task's changes touch no file that git could not commit or merge safely.

    These are files with a git filter (git-crypt, Git LFS), submodules and the user's ignored files.

    Args:
        staging: The repository that has the tree and the user's attribute rules.
        parent: The commit on which the change was made.
        tree: The changed tree.
        references: Other commits whose `.gitattributes` apply, such as the task's base.
        repository: The user's repository, or None if another peer submitted the task.

    Raises:
        ChangeRefusedError: A read-only path was added, changed or deleted.
    """
    changes = list_changes(staging.git, parent, tree)
    if not changes:
        return
    submodules = [
        change.path
        for change in changes
        if SUBMODULE_MODE in (change.old_mode, change.new_mode) or change.path == ".gitmodules"
    ]
    if submodules:
        raise refuse_submodule_changes(submodules)
    for change in changes:
        _check_attributes_file(staging.git, change)
    paths = [change.path for change in changes]
    changes_attributes = any(map(_is_attributes_file, paths))
    filtered: set[str] = set()
    sources = {parent, *references, *([tree] if changes_attributes else [])}
    for source in set(map(staging.git.recall_tree, sources)):
        if _has_attributes(staging, source):
            filtered.update(read_filters(staging.git, source, paths))
    if repository is not None:
        filtered.update(repository.list_filtered_paths(paths))
    if filtered:
        raise ChangeRefusedError(
            "files with a git filter (such as git-crypt or LFS) are read-only in tasks; undo the"
            f" changes to {format_paths(filtered)} (`git checkout --ignore-skip-worktree-bits HEAD"
            " PATH` restores a file)"
        )
    if changes_attributes:
        _check_filters_unchanged(staging, parent, tree)
    if repository is not None:
        added = [change.path for change in changes if change.is_added]
        if colliding := repository.list_paths_replacing_ignored(added):
            raise ChangeRefusedError(
                "the result would overwrite ignored files in the submitter's working tree; "
                f"delete or rename these new files that you added: {format_paths(colliding)}"
            )


def refuse_submodule_changes(paths: Collection[str]) -> ChangeRefusedError:
    """Return the error for changed submodules, or for changed files inside them."""
    return ChangeRefusedError(
        f"submodules are read-only in tasks; undo the changes to {format_paths(paths)}"
    )


def read_filters(git: Git, source: str, paths: Sequence[str]) -> dict[str, str]:
    """Return the git filter of each path that has one, without changing the repository's index.

    Args:
        git: A runner at the top of the repository, whose uncommitted attribute rules also apply.
        source: The tree or commit whose `.gitattributes` files apply.
        paths: The paths, which need not exist.
    """
    with open_temporary_directory("peer-attributes-") as folder:
        index = os.path.join(folder, "index")
        # A split index would leave its shared part in the git directory.
        git.run("-c", "core.splitIndex=false", "read-tree", source, GIT_INDEX_FILE=index)
        arguments = ("check-attr", "--cached", "-z", "--stdin", "filter")
        fields = split_paths(git.run(*arguments, stdin=join_paths(paths), GIT_INDEX_FILE=index))
    filters = zip(fields[::3], fields[2::3], strict=True)
    return {path: name for path, name in filters if name not in NO_FILTER}


def _is_attributes_file(path: str) -> bool:
    return path.lower().endswith(_ATTRIBUTES_FILE)


def _has_attributes(staging: StagingRepository, source: str) -> bool:
    """Return whether any attributes can apply in a tree or a commit."""
    has_rules = staging.rules.global_attributes or staging.rules.info_attributes
    return bool(has_rules) or any(map(_is_attributes_file, list_tree(staging.git, source)))


def _check_attributes_file(git: Git, change: Change) -> None:
    """Refuse a `.gitattributes` that git could read differently from an index and from a disk."""
    if int(change.new_mode) == 0 or _ATTRIBUTES_FILE not in change.path.lower().split("/"):
        return
    if change.path.split("/")[-1] == _ATTRIBUTES_FILE and change.new_mode in REGULAR_FILE_MODES:
        content = encode_losslessly(git.run("cat-file", "blob", change.new_hash))
        if b"\0" not in content and not content.startswith(_BYTE_ORDER_MARKS):
            return
    raise ChangeRefusedError(
        ".gitattributes must be a regular file with a lower-case name, no NUL byte and no byte"
        f" order mark; correct {format_paths([change.path])}"
    )


def _check_filters_unchanged(staging: StagingRepository, parent: str, tree: str) -> None:
    """Refuse new attributes that would make the user's git store an existing file differently."""
    paths = list(list_tree(staging.git, parent))
    before = read_filters(staging.git, parent, paths)
    after = read_filters(staging.git, tree, paths)
    affected = [path for path in paths if before.get(path) != after.get(path)]
    if affected:
        raise ChangeRefusedError(
            "git filters are read-only in tasks; undo the changes to .gitattributes that affect"
            f" {format_paths(affected)}"
        )
