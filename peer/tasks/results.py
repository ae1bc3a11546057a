"""What a task made is brought to where a person wants it: commits as a branch, files into a folder.

Nothing that is there is ever written over, neither a file nor a branch.
"""

from __future__ import annotations

import os
import shutil

from peer.core.context import Context
from peer.core.text import JsonModel
from peer.storage.paths import expand_user_path
from peer.tasks.queue import get_task_dir
from peer.tasks.task_branch import find_branch_source
from peer.tasks.user_repository import UserRepository, name_branch
from soma_protocol import canonical
from soma_protocol.errors import HomeError, NotFoundError, UsageError
from soma_protocol.records import record

RESULT_DIR = "result"  # the files that an agent handed in, in the folder of its task


@record
class FetchResult(JsonModel):
    """`branch` of the repository `repo`, both empty where there is none; `files`: their paths."""

    task: str
    repo: str
    branch: str
    files: tuple[str, ...]


def fetch_result(peer: Context, prefix: str, into: str | None, branch: str | None) -> FetchResult:
    """Bring branch and files of a task; see `Fetched`.

    NotFoundError where it made neither, UsageError where something of that name is there.
    """
    task = peer.home.tasks.get(prefix)
    made = canonical.decode(task.metadata_json.encode())
    names = made.get("files", [])
    repo = task.options.repo
    folder = os.path.abspath(expand_user_path(into or "."))
    if branch and not repo:
        raise UsageError(f"{task.id[:8]} has no branch; leave out --branch")
    branch_source = find_branch_source(peer, task) if repo else None
    if branch_source is None and not names:
        raise NotFoundError(f"{task.id[:8]} has made no files and no commits so far")
    if made.get("changed") == [] and not names:
        raise NotFoundError(f"{task.id[:8]} changed nothing in {repo}")
    pairs = _plan_copies(os.path.join(get_task_dir(peer, task.id), RESULT_DIR), names, folder)
    where = ""
    name = ""
    if branch_source is not None:
        # Another peer's task has no repository of this user, so the default is the current one.
        where = folder if into or task.options.keeper else repo
        name = branch or name_branch(task.id)
        UserRepository(where).copy_branch(branch_source, name_branch(task.id), name)
    for source, target in pairs:
        try:
            with open(source, "rb") as old, open(target, "xb") as new:
                shutil.copyfileobj(old, new)
        except OSError as error:
            raise HomeError(f"{target} cannot be written ({error.strerror})") from error
    return FetchResult(task.id, where, name, tuple(target for _, target in pairs))


def _plan_copies(source: str, names: list[str], folder: str) -> list[tuple[str, str]]:
    """Where each file is, and where it is to be; UsageError where one is there."""
    pairs = [
        (os.path.join(source, name), os.path.join(folder, name))
        for name in map(os.path.basename, names)
    ]
    for _, target in pairs:
        if os.path.lexists(target):
            raise UsageError(f"{target} is there already; name another folder with --into")
    return pairs
