"""Copy the files of a result, or of a cancelled task, out of its working directory."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice

from peer.bus.mail.attachments import MAX_FILE_BYTES, screen_agent_file
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.task_paths import RESULT_DIR, WORKSPACE, get_task_dir
from peer.home.caller import Caller
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder, open_atomic_private
from peer.platform.untrusted_files import copy_untrusted_file
from soma_protocol import limits
from soma_protocol.errors import SecretError, UsageError
from soma_protocol.records import replace

_PLAIN_WORKSPACE = "work"
_MAX_COLLECTED_FILES = limits.attachments_max - 1  # One attachment is the transcript.
_MAX_EXAMINED_FILES = 1_000
_MAX_LOCAL_FILE_BYTES = 1 << 30


def locate_working_directory(peer: LocalPeer, task: Task) -> str:
    """Return the directory in which a task's agent or command runs."""
    name = WORKSPACE if task.options.repo else _PLAIN_WORKSPACE
    return os.path.join(get_task_dir(peer, task.id), name)


def collect_result_files(peer: LocalPeer, task: Task, paths: Sequence[str]) -> list[str]:
    """Copy files from a task's working directory into its result directory.

    Args:
        peer: The local peer.
        task: The running task.
        paths: Paths that the agent named, relative to its working directory or absolute.

    Returns:
        The names of the copies.

    Raises:
        UsageError: Two files have the same name, or one is not a regular file of acceptable size
            inside the working directory.
        SecretError: A file contains one of this software's own secrets.
    """
    names = [os.path.basename(path) for path in paths]
    if len(set(names)) < len(names):
        raise UsageError("two of the files have the same name; rename one")
    if not all(name.strip(".") and "\0" not in name for name in names):
        raise UsageError("a path does not end in a file name; name each file")
    max_bytes = MAX_FILE_BYTES if task.is_replica or task.is_foreign else _MAX_LOCAL_FILE_BYTES
    source = locate_working_directory(peer, task)
    destination = os.path.join(get_task_dir(peer, task.id), RESULT_DIR)
    make_private_folder(destination)
    for path, name in zip(paths, names, strict=True):
        with open_atomic_private(os.path.join(destination, name)) as file:
            copy_untrusted_file(source, path, file, max_bytes)
        try:
            screen_agent_file(peer, os.path.join(destination, name))
        except SecretError:
            os.unlink(os.path.join(destination, name))
            raise
    return names


def collect_working_directory(peer: LocalPeer, task: Task) -> tuple[tuple[str, ...], list[str]]:
    """Copy a plain working directory as if an agent had submitted each file that is not hidden.

    Returns:
        The names of the copies, and the paths of the files that were refused or did not fit.
    """
    agent = replace(peer, caller=Caller(program="task"))  # An agent's files are screened.
    names: list[str] = []
    omitted = []
    for path in islice(_walk_files(locate_working_directory(peer, task)), _MAX_EXAMINED_FILES):
        if len(names) < _MAX_COLLECTED_FILES and os.path.basename(path) not in names:
            with suppress(SecretError, UsageError):
                names += collect_result_files(agent, task, [path])
                continue
        omitted.append(path)
    return tuple(names), omitted


def _walk_files(root: str) -> Iterator[str]:
    for folder, folders, files in os.walk(root):
        folders[:] = sorted(name for name in folders if not name.startswith("."))
        for name in sorted(name for name in files if not name.startswith(".")):
            yield os.path.relpath(os.path.join(folder, name), root)
