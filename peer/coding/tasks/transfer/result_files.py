"""Copy the files of a result, or of a cancelled task, out of its working directory."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from zipfile import ZipFile

from peer.bus.mail.attachments import MAX_FILE_BYTES, screen_agent_file
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.task_paths import RESULT_DIR, WORKSPACE, get_task_dir
from peer.home.caller import Caller
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder, open_atomic_private
from peer.platform.deletion import delete_tree
from peer.platform.untrusted_files import copy_untrusted_file
from soma_protocol import limits
from soma_protocol.errors import SecretError, UsageError
from soma_protocol.records import replace

_PLAIN_WORKSPACE = "work"
_MAX_COLLECTED_FILES = limits.attachments_max - 1  # One attachment is the transcript.
_MAX_ARCHIVED_FILES = 1_000
_MAX_LISTED_FILES = 100_000
_ARCHIVE = "workspace.zip"
_ARCHIVE_HEADER_BYTES = 128  # At most, for each file besides its name, and for the end.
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
    source = locate_working_directory(peer, task)
    destination = os.path.join(get_task_dir(peer, task.id), RESULT_DIR)
    make_private_folder(destination)
    for path, name in zip(paths, names, strict=True):
        with open_atomic_private(os.path.join(destination, name)) as file:
            copy_untrusted_file(source, path, file, _get_max_bytes(task))
        try:
            screen_agent_file(peer, os.path.join(destination, name))
        except SecretError:
            os.unlink(os.path.join(destination, name))
            raise
    return names


def collect_working_directory(peer: LocalPeer, task: Task) -> tuple[tuple[str, ...], list[str]]:
    """Copy a plain working directory as if an agent had submitted each file that is not hidden.

    A result has only a few files, and no folders. Any other directory becomes one archive.

    Returns:
        The names of the copies, and the paths of the files that were refused or did not fit.
    """
    agent = replace(peer, caller=Caller(program="task"))  # An agent's files are screened.
    paths = list(islice(_walk_files(locate_working_directory(peer, task)), _MAX_LISTED_FILES))
    if len(paths) > _MAX_COLLECTED_FILES or any(map(os.path.dirname, paths)):
        saved = _archive_files(agent, task, paths[:_MAX_ARCHIVED_FILES])
        return (_ARCHIVE,), [path for path in paths if path not in saved]
    names: list[str] = []
    for path in paths:
        with suppress(SecretError, UsageError):
            names += collect_result_files(agent, task, [path])
    return tuple(names), [path for path in paths if path not in names]


def _archive_files(peer: LocalPeer, task: Task, paths: Sequence[str]) -> set[str]:
    """Write the result's archive, and return the paths that it has. Screening needs it plain."""
    source = locate_working_directory(peer, task)
    folder = os.path.join(get_task_dir(peer, task.id), RESULT_DIR)
    make_private_folder(folder)
    copy = os.path.join(folder, f".{_ARCHIVE}.part")
    room = _get_max_bytes(task) - _ARCHIVE_HEADER_BYTES
    saved = set()
    with open_atomic_private(os.path.join(folder, _ARCHIVE)) as file, ZipFile(file, "w") as archive:
        for path in paths:
            with suppress(SecretError, UsageError, UnicodeError):
                header_bytes = _ARCHIVE_HEADER_BYTES + 2 * len(path.encode())
                with open(copy, "wb") as target:
                    copy_untrusted_file(source, path, target, room - header_bytes)
                screen_agent_file(peer, copy)
                if (size := header_bytes + os.path.getsize(copy)) <= room:
                    archive.write(copy, path)
                    room -= size
                    saved.add(path)
    delete_tree(copy)
    return saved


def _get_max_bytes(task: Task) -> int:
    return MAX_FILE_BYTES if task.is_replica or task.is_foreign else _MAX_LOCAL_FILE_BYTES


def _walk_files(root: str) -> Iterator[str]:
    for folder, folders, files in os.walk(root):
        folders[:] = sorted(name for name in folders if not name.startswith("."))
        for name in sorted(name for name in files if not name.startswith(".")):
            yield os.path.relpath(os.path.join(folder, name), root)
