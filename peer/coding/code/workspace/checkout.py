"""Create the private checkouts in which agents and checks run.

A checkout holds one commit and its history, with the tags, base branches, submodules and Git LFS
content of the user's clone (`peer.coding.tasks.git.clone`). It shares no file with the mirror
or with that clone and names neither. Once a command has run in a checkout, all of its directories
are hostile, and `.git` may be a link: no sandbox may be given that path.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from peer.coding.code.git.clone import CloneBuilder, hide_lfs_files
from peer.coding.code.git.snapshot import PLACEHOLDERS
from peer.coding.tasks.git.command import Git
from peer.coding.tasks.git.external_content import list_external_content
from peer.coding.tasks.git.mirror import TaskMirror
from peer.coding.tasks.repository.detection import read_workspace_rules
from peer.coding.tasks.repository.repositories import load_clone
from peer.coding.tasks.storage.merge_queues import MergeQueue
from peer.engines.catalog import list_programs
from peer.home.local_peer import LocalPeer
from peer.platform.deletion import delete_tree, is_real_directory, make_accessible
from peer.platform.encoding import encode_losslessly
from soma_protocol.records import record, replace


@record
class Checkout:
    """A working directory, and the directories that belong to it."""

    directory: str

    @property
    def git_directory(self) -> str:
        """The git directory."""
        return os.path.join(self.directory, ".git")

    @property
    def detached_git_directory(self) -> str:
        """The place of the git directory during `detach_git_directory`."""
        return f"{self.directory}.git"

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
    return Checkout(os.path.join(parent, name))


def create_checkout(
    peer: LocalPeer,
    queue: MergeQueue,
    mirror: TaskMirror,
    commit: str,
    checkout: Checkout,
) -> Git:
    """Replace a checkout with a new one of a commit; return a runner for it, to use at once.

    Args:
        peer: The local peer.
        queue: The merge queue of the repository.
        mirror: The mirror that has the commit.
        commit: The hash of the commit. No ref has to point to it.
        checkout: The paths of the checkout.

    Raises:
        OSError: The old checkout cannot be deleted.
        SomaError: Git failed.
    """
    delete_checkout(checkout)
    builder = _open_builder(peer, queue, mirror, commit)
    git = builder.create_repository(checkout.directory, commit)
    builder.write_files(git, checkout.directory, commit)
    return git


def replace_git_directory(
    peer: LocalPeer, queue: MergeQueue, mirror: TaskMirror, commit: str, checkout: Checkout
) -> None:
    """Give a used checkout a new git directory at a commit, without touching its files."""
    empty = Checkout(f"{checkout.directory}.empty")
    delete_tree(empty.directory)
    git = _open_builder(peer, queue, mirror, commit).create_repository(empty.directory, commit)
    git.run("read-tree", "HEAD")
    hide_lfs_files(git, list_external_content(git, commit).lfs_files)
    if is_real_directory(checkout.git_directory):
        # A setup command may have stored the repositories of further submodules here.
        for name in ("lfs", "modules"):
            with suppress(OSError):
                source = os.path.join(checkout.git_directory, name)
                os.rename(source, os.path.join(empty.git_directory, name))
    delete_tree(checkout.git_directory)
    os.rename(empty.git_directory, checkout.git_directory)
    delete_tree(empty.directory)


@contextmanager
def detach_git_directory(checkout: Checkout) -> Iterator[str]:
    """Keep the git directory next to the working directory for a while, and yield its path.

    The sandboxes of agent programs make a `.git` directory partly or wholly read-only, but let
    commands write the directory to which a `.git` file points. No command may be running.

    Raises:
        OSError: The directory cannot be moved.
    """
    if not is_real_directory(checkout.directory):
        raise NotADirectoryError("the working directory was deleted or replaced")
    attach_git_directory(checkout)
    make_accessible(checkout.directory)
    detached = checkout.detached_git_directory
    if is_real_directory(checkout.git_directory):
        make_accessible(checkout.git_directory)
        os.rename(checkout.git_directory, detached)
    else:
        delete_tree(checkout.git_directory)
        os.mkdir(detached)
    with open(checkout.git_directory, "xb") as file:
        file.write(encode_losslessly(f"gitdir: {detached}\n"))
    try:
        yield detached
    finally:
        attach_git_directory(checkout)


def attach_git_directory(checkout: Checkout) -> None:
    """Put a detached git directory back, also after its worker was killed."""
    detached = checkout.detached_git_directory
    if is_real_directory(detached) and is_real_directory(checkout.directory):
        make_accessible(checkout.directory)
        make_accessible(detached)
        delete_tree(checkout.git_directory)
        os.rename(detached, checkout.git_directory)
    else:
        delete_tree(detached)


def delete_checkout(checkout: Checkout) -> None:
    """Delete all directories of a checkout that exist.

    Raises:
        OSError: Something could not be deleted.
    """
    delete_tree(checkout.directory)
    delete_tree(checkout.detached_git_directory)
    delete_tree(checkout.home)
    delete_tree(checkout.setup_directory)


def _open_builder(
    peer: LocalPeer, queue: MergeQueue, mirror: TaskMirror, commit: str
) -> CloneBuilder:
    rules = read_workspace_rules(mirror, commit, queue.state.config.check)
    # `git stash -u` fails on a mount point that git does not ignore.
    mounted = (name for program in list_programs() for name in program.mounted_directories)
    placeholders = "".join(f"/{name}\n" for name in (*PLACEHOLDERS, *mounted))
    identity = (("user.name", peer.address), ("user.email", peer.address))
    rules = replace(
        rules, excludes=rules.excludes + placeholders, settings=rules.settings + identity
    )
    return CloneBuilder(mirror, load_clone(peer, queue), rules, is_trusted=not queue.submitter)
