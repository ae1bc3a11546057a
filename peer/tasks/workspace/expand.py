"""Fill in the submodules and Git LFS files of a new checkout from the user's repository.

Each submodule becomes a repository with a single commit, so that `git submodule update` and build
scripts that ask for its version work without a network. Everything is copied: the checkout shares
no file with the user's repository and does not name it. `peer.git.snapshot` later recognises the
content by its hashes, so nothing is recorded here.
"""

from __future__ import annotations

import hashlib
import os
from pathlib import Path

from peer.core.local_peer import LocalPeer
from peer.git.command import Git, infer_object_format, join_paths
from peer.git.external_content import LfsFile, LocalContent, locate_content
from peer.git.read_only import format_paths
from peer.storage.tasks.merge_queues import MergeQueue
from peer.tasks.workspace.repositories import open_mirror
from soma_protocol.errors import UsageError

_CHUNK_BYTES = 1 << 20


def expand_checkout(peer: LocalPeer, queue: MergeQueue, commit: str, directory: str) -> None:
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
    objects = _quote_path(open_mirror(peer, queue).objects)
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
        GIT_ALTERNATE_OBJECT_DIRECTORIES=_quote_path(os.path.join(source, "objects")),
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


def _quote_path(path: str) -> str:
    """Quote a path as in C, so that git does not split a list of directories at its colons."""
    return '"' + path.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _is_free_of_links(path: str) -> bool:
    """Return whether no part of a path is a link, which a case-insensitive name could be."""
    return os.path.realpath(path) == os.path.normpath(path)
