"""Copy the last commit of a repository for an agent's turns to read (TEAM-83).

A turn thus reads what its tasks would get. The user's working tree and git directory stay hidden,
because logins lie there. No filter runs, so an encrypted file stays encrypted.
"""

from __future__ import annotations

import os
from pathlib import Path

from peer.coding.tasks.git.command import Git, infer_object_format, split_paths
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.repository.uncommitted import ENVIRONMENT_FILE
from peer.platform.deletion import delete_tree
from soma_protocol.errors import UsageError

MAX_COPY_BYTES = 1 << 30


def copy_repository(path: str, folder: str) -> str:
    """Bring the copy in a private folder up to date, and return its path.

    Raises:
        SomaError: The path is no repository, it is too large, or git has failed.
        OSError: The copy cannot be written.
    """
    repository = UserRepository(path)
    prefix = repository.git.run("rev-parse", "--show-prefix")
    tree = repository.git.run("rev-parse", "--verify", f"{repository.head}:{prefix}")
    copy, stamp = Path(folder, "files", os.path.basename(path)), Path(folder, tree)
    if not (stamp.exists() and copy.exists()):
        delete_tree(folder)
        sizes = repository.git.run("ls-tree", "-r", "--full-tree", "--format=%(objectsize)", tree)
        if sum(int(size) for size in sizes.split() if size.isdigit()) > MAX_COPY_BYTES:
            raise UsageError(f"it has over {MAX_COPY_BYTES >> 30} GiB", "let a task read it")
        copy.mkdir(parents=True)
        own = os.path.join(folder, "git")
        object_format = f"--object-format={infer_object_format(tree)}"
        Git.isolated(folder).run("init", "--bare", "--template=", object_format, own)
        objects = os.path.join(repository.git_directory, "objects")
        git = Git.isolated(
            str(copy), GIT_DIR=own, GIT_WORK_TREE=str(copy), GIT_OBJECT_DIRECTORY=objects
        )
        git.run("config", "core.symlinks", "false")
        git.run("read-tree", tree)
        names = split_paths(git.run("ls-files", "-z"))
        wanted = "".join(f"{name}\0" for name in names if not ENVIRONMENT_FILE.search(name))
        git.run("checkout-index", "-z", "--stdin", stdin=wanted)
        stamp.touch()
    return str(copy)
