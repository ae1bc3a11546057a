"""Create the private checkouts in which agents and checks run.

A checkout holds one commit and its history. It shares no file with the mirror and does not name it.
Once a command has run in a checkout, all of its directories are hostile.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress

from peer.core.local_peer import LocalPeer
from peer.git.command import Git, infer_object_format, join_paths
from peer.git.mirror import TaskMirror
from peer.git.rules import GitRules, install_rules
from peer.git.snapshot import PLACEHOLDERS
from peer.platform.deletion import delete_tree, is_real_directory
from peer.storage.tasks.merge_queues import MergeQueue
from peer.tasks.workspace.expand import expand_checkout
from soma_protocol.records import record, replace


@record
class Checkout:
    """A working directory and its separate git directory, to which the file `.git` points."""

    directory: str
    git_directory: str

    @property
    def home(self) -> str:
        """The directory that serves as HOME in the sandbox, where setup leaves its packages."""
        return f"{self.directory}.home"

    @property
    def setup_directory(self) -> str:
        """The directory with the record of the files that setup has created."""
        return f"{self.directory}.setup"


def locate_checkout(parent: str, name: str) -> Checkout:
    """Return the paths of a checkout in a trusted directory. It may not exist yet."""
    return Checkout(os.path.join(parent, name), os.path.join(parent, f"{name}.git"))


def create_checkout(
    peer: LocalPeer,
    queue: MergeQueue,
    mirror: TaskMirror,
    commit: str,
    checkout: Checkout,
    *,
    branch: str = "peer",
    rules: GitRules | None = None,
    depth: int = 0,
) -> None:
    """Replace a checkout with a new one of a commit.

    Args:
        peer: The local peer.
        queue: The merge queue of the repository.
        mirror: The mirror that has the commit.
        commit: The hash of the commit. No ref has to point to it.
        checkout: The paths of the checkout.
        branch: The name of its only branch.
        rules: The user's ignore patterns, attributes and line ending settings, if they differ from
            those in the mirror.
        depth: The number of commits of history to copy, or 0 for all of them.

    Raises:
        OSError: The old checkout cannot be deleted.
        SomaError: Git failed.
    """
    delete_checkout(checkout)
    git = _create_git_directory(peer, mirror, commit, checkout, branch, rules, depth)
    git.run("read-tree", "--reset", "-u", "HEAD")
    expand_checkout(peer, queue, commit, checkout.directory)


def replace_git_directory(
    peer: LocalPeer,
    mirror: TaskMirror,
    commit: str,
    checkout: Checkout,
    expanded_paths: Sequence[str],
) -> None:
    """Give a used checkout a new git directory at a commit, without touching its files.

    Args:
        peer: The local peer.
        mirror: The mirror that has the commit.
        commit: The new HEAD.
        checkout: The paths of the checkout.
        expanded_paths: The Git LFS files, which git must not report as modified.
    """
    empty = replace(checkout, directory=f"{checkout.directory}.empty")
    # A setup command may have stored the repositories of submodules here.
    modules = os.path.join(checkout.git_directory, "modules")
    kept_modules = f"{checkout.directory}.modules"
    delete_tree(kept_modules)
    if is_real_directory(checkout.git_directory):
        with suppress(OSError):
            os.rename(modules, kept_modules)
    delete_tree(checkout.git_directory)
    delete_tree(empty.directory)
    git = _create_git_directory(peer, mirror, commit, empty, "peer", None, 0)
    git.run("read-tree", "HEAD")
    if expanded_paths:
        options = ("-z", "--assume-unchanged", "--stdin")
        git.run("update-index", *options, stdin=join_paths(expanded_paths))
    delete_tree(empty.directory)
    with suppress(FileNotFoundError):
        os.rename(kept_modules, modules)


def delete_checkout(checkout: Checkout) -> None:
    """Delete all directories of a checkout that exist.

    Raises:
        OSError: Something could not be deleted.
    """
    delete_tree(checkout.directory)
    delete_tree(checkout.git_directory)
    delete_tree(checkout.home)
    delete_tree(checkout.setup_directory)


def _create_git_directory(
    peer: LocalPeer,
    mirror: TaskMirror,
    commit: str,
    checkout: Checkout,
    branch: str,
    rules: GitRules | None,
    depth: int,
) -> Git:
    """Create a repository whose HEAD is a commit, with no index or files; return its runner."""
    Git.isolated(os.path.dirname(checkout.directory)).run(
        "init",
        "--quiet",
        "--template=",
        f"--initial-branch={branch}",
        f"--object-format={infer_object_format(commit)}",
        f"--separate-git-dir={checkout.git_directory}",
        checkout.directory,
    )
    rules = rules or mirror.read_rules()
    placeholders = "".join(f"/{name}\n" for name in PLACEHOLDERS)
    identity = (("user.name", peer.address), ("user.email", peer.address))
    install_rules(
        replace(rules, excludes=rules.excludes + placeholders, settings=rules.settings + identity),
        checkout.git_directory,
    )
    git = Git.isolated(
        checkout.directory, GIT_DIR=checkout.git_directory, GIT_WORK_TREE=checkout.directory
    )
    # A fetch straight into the branch would record the mirror's path in the reflog.
    git.fetch(mirror.path, commit, f"--depth={depth}" if depth else "--update-shallow")
    git.run("update-ref", "HEAD", commit)
    return git
