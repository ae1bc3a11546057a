"""Create the private checkouts in which agents and checks run.

A checkout holds one commit and its history. It shares no file with the mirror and does not name it.
Once a command has run in a checkout, all of its directories are hostile.

Each submodule becomes a repository with a single commit, so that `git submodule update` and build
scripts that ask for its version work without a network. Everything is copied: the checkout shares
no file with the user's repository and does not name it. `peer.git.snapshot` later recognises the
content by its hashes, so nothing is recorded here.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from peer.core.local_peer import LocalPeer
from peer.git.command import Git, infer_object_format, join_paths, quote_path
from peer.git.external_content import LfsFile, LocalContent, locate_content
from peer.git.mirror import TaskMirror
from peer.git.read_only import format_paths
from peer.git.rules import install_rules
from peer.git.snapshot import PLACEHOLDERS
from peer.platform.deletion import delete_tree, is_real_directory
from peer.storage.tasks.merge_queues import MergeQueue
from peer.tasks.workspace.repositories import open_mirror
from soma_protocol.errors import UsageError
from soma_protocol.records import record, replace

_CHUNK_BYTES = 1 << 20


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
    depth: int = 0,
) -> Git:
    """Replace a checkout with a new one of a commit; return a runner for it, to use at once.

    Args:
        peer: The local peer.
        queue: The merge queue of the repository.
        mirror: The mirror that has the commit.
        commit: The hash of the commit. No ref has to point to it.
        checkout: The paths of the checkout.
        depth: The number of commits of history to copy, or 0 for all of them.

    Raises:
        OSError: The old checkout cannot be deleted.
        SomaError: Git failed.
    """
    delete_checkout(checkout)
    git = _create_git_directory(peer, mirror, commit, checkout, depth)
    git.run("read-tree", "--reset", "-u", "HEAD")
    _expand_checkout(peer, queue, commit, checkout.directory)
    return git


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
    git = _create_git_directory(peer, mirror, commit, empty, 0)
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
    peer: LocalPeer, mirror: TaskMirror, commit: str, checkout: Checkout, depth: int
) -> Git:
    """Create a repository whose HEAD is a commit, with no index or files; return its runner."""
    Git.isolated(os.path.dirname(checkout.directory)).run(
        "init",
        "--quiet",
        "--template=",
        "--initial-branch=peer",
        f"--object-format={infer_object_format(commit)}",
        f"--separate-git-dir={checkout.git_directory}",
        checkout.directory,
        GIT_DEFAULT_REF_FORMAT="files",  # `peer.git.stray_work` reads the refs without git.
    )
    rules = mirror.read_rules()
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


def _expand_checkout(peer: LocalPeer, queue: MergeQueue, commit: str, directory: str) -> None:
    """Add the content of submodules and Git LFS files to a checkout, if this machine has it.

    Only the submitter's machine has any. Another peer's repositories are never searched, because a
    submitter could otherwise obtain their content by naming it.

    Args:
        peer: The local peer.
        queue: The merge queue, whose mirror has the commit.
        commit: The commit that was checked out.
        directory: The new checkout. No agent, setup or check may have run in it yet.

    Raises:
        SomaError: Content that is on this machine is damaged, or git failed.
        OSError: A file cannot be copied.
    """
    if not os.path.isdir(queue.path):
        return
    top = Git.with_user_config(queue.path).query("rev-parse", "--show-toplevel") or queue.path
    objects = quote_path(open_mirror(peer, queue).objects)
    git = Git.with_user_config(top, GIT_ALTERNATE_OBJECT_DIRECTORIES=objects)
    if git.resolve_commit(commit):  # The user may have deleted the repository.
        _write_content(locate_content(git, commit, top), os.path.realpath(directory))


def _write_content(content: LocalContent, directory: str) -> None:
    expanded_files = [
        file.entry.path
        for file, source in content.lfs_files
        if _replace_pointer(file, source, os.path.join(directory, file.entry.path))
    ]
    git_file = os.path.join(directory, ".git")
    if expanded_files and os.path.exists(git_file):
        # The checkout has no LFS filter, so `git status` would report the files as modified.
        git = Git.isolated(directory, GIT_DIR=git_file, GIT_WORK_TREE=directory)
        options = ("-z", "--assume-unchanged", "--stdin")
        git.run("update-index", *options, stdin=join_paths(expanded_files))
    for entry, nested in content.submodules:
        path = os.path.join(directory, entry.path)
        if _is_free_of_links(path) and os.path.isdir(path) and not os.listdir(path):
            _check_out_submodule(nested.git_directory, entry.hash, path)
            _write_content(nested, path)


def _check_out_submodule(source: str, commit: str, directory: str) -> None:
    object_format = infer_object_format(commit)
    Git.isolated(directory).run("init", "-q", "--template=", f"--object-format={object_format}")
    git_directory = os.path.join(directory, ".git")
    git = Git.isolated(directory, GIT_DIR=git_directory, GIT_WORK_TREE=directory)
    Path(git_directory, "shallow").write_bytes(f"{commit}\n".encode())
    # A fetch would read the source's configuration, and fail if its working tree has been removed.
    git.run(
        "pack-objects",
        "-q",
        "--revs",
        "--window=0",
        os.path.join(git_directory, "objects", "pack", "pack"),
        stdin=f"{commit}\n",
        GIT_ALTERNATE_OBJECT_DIRECTORIES=quote_path(os.path.join(source, "objects")),
    )
    git.run("update-ref", "--no-deref", "HEAD", commit)
    git.run("read-tree", "--reset", "-u", "HEAD")


def _replace_pointer(file: LfsFile, source: str, path: str) -> bool:
    """Overwrite an LFS pointer with its content, and return whether the checkout had the file."""
    if not (_is_free_of_links(path) and os.path.isfile(path)):
        return False
    digest = hashlib.sha256()
    with open(source, "rb") as reader, open(path, "wb") as writer:
        while chunk := reader.read(_CHUNK_BYTES):
            digest.update(chunk)
            writer.write(chunk)
    if digest.hexdigest() != file.sha256:
        raise UsageError(
            f"the Git LFS content of {format_paths([file.entry.path])} is damaged in your"
            " repository; run `git lfs fsck` and `git lfs pull` there"
        )
    return True


def _is_free_of_links(path: str) -> bool:
    """Return whether no part of a path is a link, which a case-insensitive name could be."""
    return os.path.realpath(path) == os.path.normpath(path)
