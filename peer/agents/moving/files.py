"""Write a copy's files into a directory without destroying any that is there (HOSTED-14)."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from itertools import accumulate, count
from pathlib import Path

from peer.agents.replication.copies import AgentCopy
from peer.agents.snapshots import transfer
from peer.platform.files import is_folder
from peer.platform.untrusted_trees import open_parent
from soma_protocol.errors import UsageError


def list_conflicts(copy: AgentCopy, directory: str) -> list[str]:
    """Return the relative paths of the entries that the files of a copy would replace."""
    if not (copy.commit and os.path.isdir(directory)):
        return []
    files = transfer.read_files(copy.folder, copy.commit)
    return sorted({_find_conflict(directory, path, content) for path, content in files} - {""})


def _find_conflict(directory: str, path: str, content: bytes) -> str:
    for step in accumulate(path.split("/"), lambda parent, name: f"{parent}/{name}"):
        location = os.path.join(directory, step)
        if not os.path.lexists(location):
            return ""
        if os.path.islink(location) or (step != path and not is_folder(os.lstat(location))):
            return step
    with suppress(OSError), open_parent(directory, path) as (parent, name):
        if parent.read(name, len(content)) == content:
            return ""
    return path


def choose_backup_directory(directory: str) -> str:
    """Return an unused path beside a directory, for the files that must make way."""
    paths = (f"{directory}.before-move-{number}" for number in count(1))
    return next(path for path in paths if not os.path.lexists(path))


def write_files(copy: AgentCopy, directory: str, conflicts: Sequence[str], backup: str) -> None:
    """Move the conflicting entries to the directory `backup`, and write a copy's files.

    Raises:
        UsageError: A directory cannot be written.
        SomaError: git is missing or fails.
    """
    try:
        os.makedirs(directory, exist_ok=True)
        for path in conflicts:
            os.makedirs(backup, mode=0o700, exist_ok=True)
            Path(backup, path).parent.mkdir(parents=True, exist_ok=True)
            os.rename(os.path.join(directory, path), os.path.join(backup, path))
        if copy.commit:
            transfer.restore_files(copy.folder, copy.commit, directory)
    except OSError as error:
        raise UsageError(
            f"cannot write the files to {directory} ({error.strerror})",
            "correct that and repeat the command, or choose another directory",
        ) from error
