"""Select the parts of a repository that an agent's turn must not read (TEAM-83).

A turn reads what its tasks would get: the tracked files. Untracked and ignored files, the git
directory, submodules and the plain text of filtered files stay hidden, because logins lie there.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path

from peer.coding.tasks.git.command import split_paths
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.repository.uncommitted import ENVIRONMENT_FILE
from soma_protocol.errors import UsageError

MAX_HIDDEN_PATHS = 400  # Each is an argument of the sandbox's command.
_PATTERN = re.compile(r"[][*?\n]")  # A sandbox would not hide a path with these literally.


def list_hidden_paths(path: str) -> list[str]:
    """Return the absolute paths that hide all but the tracked files below a directory.

    Raises:
        SomaError: It is no working tree, or its other files cannot be hidden.
        OSError: A directory cannot be listed.
    """
    repository = UserRepository(path)
    if repository.working_tree is None:
        raise UsageError("it has no working tree")
    names = split_paths(repository.git.run("ls-files", "-z", "--full-name"))
    filtered = repository.list_filtered_paths(names) if names else set()
    top = Path(os.path.realpath(repository.working_tree))
    files = {
        top / name for name in names if not (name in filtered or ENVIRONMENT_FILE.search(name))
    }
    folders = {folder for file in files for folder in file.parents}

    def walk(folder: Path) -> Iterator[str]:
        entries = [entry for entry in sorted(folder.iterdir()) if not entry.is_symlink()]
        others = [entry for entry in entries if entry not in (folders if entry.is_dir() else files)]
        hidden = [*map(str, others)]
        hidden += (
            path for entry in entries if entry in folders and entry.is_dir() for path in walk(entry)
        )
        yield from [str(folder)] if any(map(_PATTERN.search, hidden)) else hidden

    hidden = [*walk(Path(path))]
    if path in hidden:
        raise UsageError("the name of an untracked file in it has a wildcard")
    if len(hidden) > MAX_HIDDEN_PATHS:
        raise UsageError(
            f"it has untracked or ignored files in more than {MAX_HIDDEN_PATHS} places"
        )
    return hidden
