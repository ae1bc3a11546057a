"""Decide whether an agent task works in the repository in which the user submits it.

An agent's shell never selects a repository this way: the agent may have written the git directory,
and its user may have permitted `peer do` only without `--repo`.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.repository.config_rules import CONFIG_FILE
from peer.home.caller import is_called_by_agent
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import get_home_root
from peer.home.text import format_count, one_line
from soma_protocol.errors import UsageError

_MAX_PATH_CHARS = 200


def select_repository(peer: LocalPeer, root: str | None, *, is_remote: bool) -> tuple[str, str]:
    """Choose the repository of an agent task that names none.

    Args:
        peer: The submitting peer.
        root: The top of the working tree that contains the current directory, if there is one.
        is_remote: Whether the task is for another user's peer. The history then goes into the
            shared folder, which a repository permits by having `.peer.toml` in its last commit.

    Returns:
        The repository's path or "", and a note for the user or "".

    Raises:
        UsageError: Tasks cannot run in the repository.
    """
    if root is None or is_called_by_agent():
        return "", ""
    shown = one_line(root, _MAX_PATH_CHARS)
    if Path.home().resolve().is_relative_to(root):
        return "", f"not using {shown}, which contains your home directory; --repo selects it"
    if peer.folder and Path(root).is_relative_to(
        Path(get_home_root(peer.folder), "peers").resolve()
    ):
        return "", f"not using {shown}, because a task's agent can write its git directory"
    withheld = "", "no repository is sent; `--repo .` puts its history into the shared folder"
    try:
        repository = UserRepository(root)
    except UsageError as error:
        if is_remote and not os.path.lexists(os.path.join(root, CONFIG_FILE)):
            return withheld
        raise UsageError(f"{error}; to run without this repository, pass --no-repo") from error
    if not is_remote:
        return root, f"working on a clone of {shown} (--no-repo opts out)"
    if not repository.git.query("ls-tree", repository.head, "--", CONFIG_FILE):
        if os.path.lexists(os.path.join(root, CONFIG_FILE)):
            return "", f"no repository is sent, because {CONFIG_FILE} is not committed; commit it"
        return withheld
    return root, f"the history of {shown} goes into the shared folder (--no-repo opts out)"


def describe_uncommitted_files(repository: UserRepository, given: Sequence[str] = ()) -> str:
    """Return a warning that a task cannot see the uncommitted changes, or "" if there are none.

    The `given` paths, which are those of the attachments and of the plan file, do not count.
    """
    top = Path(repository.working_tree or "").resolve()
    exempt = {Path(path).resolve() for path in given}
    paths = [
        path
        for path, state in repository.status.items()
        if state != "!!" and top / path not in exempt
    ]
    if not paths:
        return ""
    files = f"{format_count(len(paths), 'file')} ({format_paths(paths)})"
    return f"the task starts from your last commit, without uncommitted changes in {files}"
