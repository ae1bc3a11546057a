"""Copy the ignored files that `.peer.toml` lists, such as `.env`, into checkouts.

On the submitter they are read from the user's working tree. Another peer has them only if they were
sent with `--send-copies`. No link is followed on either side, and no commit may contain them.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from peer.coding.tasks.git.command import Git, split_paths
from peer.coding.tasks.policy.provenance import list_involved_peers
from peer.coding.tasks.repository.config_rules import CONFIG_FILE
from peer.coding.tasks.repository.locations import locate_repository
from peer.coding.tasks.repository.repo_config import find_path_problem
from peer.coding.tasks.repository.repository_data import COPIES, locate_repository_data
from peer.coding.tasks.storage.merge_queues import MergeQueue
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.task_records import RepositoryConfig
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder
from peer.platform.deletion import delete_tree, is_real_directory
from peer.platform.files import replace_file
from peer.platform.untrusted_files import open_untrusted_file, write_untrusted_file
from peer.trust.policy import Action
from soma_protocol.errors import UsageError
from soma_protocol.records import record

MAX_COPIED_FILES = 1_000
MAX_COPIED_BYTES = 62 << 20  # With its index, their archive must fit into an encrypted attachment.


@record
class CopiedFile:
    """A file to put into a checkout: its relative path, content and permission bits."""

    name: str
    content: bytes
    mode: int


def list_copied_files(repository_path: str, config: RepositoryConfig) -> list[str]:
    """Return the relative paths of the user's existing files that `copy` names.

    Tracked files in a listed directory are left out, because every checkout has them.

    Args:
        repository_path: A directory in the user's working tree.
        config: The repository's `.peer.toml`.

    Raises:
        UsageError: A file is not ignored by git or is a link, or the files exceed the limits.
    """
    if not config.copy:
        return []
    top = _find_top(repository_path)
    git = Git.with_user_config(top)
    # A tracked file may be decrypted in the working tree, also in a submodule. The file system
    # may ignore case.
    tracked = set(split_paths(git.run("ls-files", "-z", "--recurse-submodules").casefold()))
    names = [name for name in _list_files(top, config.copy) if name.casefold() not in tracked]
    if unignored := split_paths(
        git.run(
            "--literal-pathspecs", "ls-files", "-z", "-o", "--exclude-standard", "--", *config.copy
        )
    ):
        raise UsageError(
            f"{CONFIG_FILE} copies {unignored[0]!r}, which git does not ignore; commit the file,"
            " or add it to .gitignore"
        )
    if sum(os.lstat(os.path.join(top, name)).st_size for name in names) > MAX_COPIED_BYTES:
        raise _refuse_size()
    for name in names:
        open_untrusted_file(top, name).close()
    return names


def store_received_copies(peer: LocalPeer, queue: MergeQueue, files: Mapping[str, bytes]) -> None:
    """Replace the copied files that another peer has sent for a repository.

    Raises:
        UsageError: The queue's `copy` does not cover a name, or the files exceed the limits.
    """
    if len(files) > MAX_COPIED_FILES or sum(map(len, files.values())) > MAX_COPIED_BYTES:
        raise _refuse_size()
    for name in files:
        if find_path_problem(name) or not is_copied_path(name, queue.state.config):
            raise UsageError(f"received the file {name[:80]!r}, which {CONFIG_FILE} does not list")
    directory = locate_repository_data(peer, queue, COPIES)
    make_private_folder(directory)
    # Each file is replaced in one step, because a setup or check may be reading them.
    for name, content in files.items():
        temporary = f"{directory}.{os.getpid()}"
        Path(temporary).write_bytes(content)
        os.chmod(temporary, 0o700 if content.startswith(b"#!") else 0o600)
        target = os.path.join(directory, name)
        make_private_folder(os.path.dirname(target))
        replace_file(temporary, target)
    for name in set(_list_files(directory, os.listdir(directory))) - set(files):
        delete_tree(os.path.join(directory, name))


def is_copied_path(path: str, config: RepositoryConfig) -> bool:
    """Return whether `copy` names a path or one of its parent directories."""
    return any(f"{path}/".startswith(f"{entry.removesuffix('/')}/") for entry in config.copy)


def require_encryption(peer: LocalPeer) -> None:
    """Raise UsageError unless the network encrypts copied and personal files (XFER-8)."""
    if not peer.is_encrypted:
        raise UsageError(
            f"the network of {peer.address} is not encrypted, so its shared folder would expose "
            "copied and personal files",
            "submit the task without --send-copies",
        )


def load_copies(peer: LocalPeer, queue: MergeQueue, *tasks: Task | None) -> list[CopiedFile]:
    """Read the files to copy into a checkout that holds the work of some tasks, or of none.

    The output of a check goes back to the peer that wrote the result, so without `--send-copies`
    a task that involves another peer gets none of the user's files, even on the user's machine.
    Code that text from a forge has influenced never gets any.

    Raises:
        UsageError: The user's files cannot be copied safely.
    """
    config = queue.state.config
    if not config.copy or any(withholds_copies(peer, queue, task) for task in tasks if task):
        return []
    if queue.submitter:
        top = locate_repository_data(peer, queue, COPIES)
        names = _list_files(top, config.copy)
    else:
        top = _find_top(locate_repository(peer, queue).path)
        names = list_copied_files(top, config)
    copies = []
    for name in names:
        with open_untrusted_file(top, name) as file:
            mode = os.fstat(file.fileno()).st_mode & stat.S_IXUSR | 0o600
            copies.append(CopiedFile(name, file.read(MAX_COPIED_BYTES), mode))
    return copies


def withholds_copies(peer: LocalPeer, queue: MergeQueue, task: Task) -> bool:
    """Return whether a checkout with a task's work must lack the submitter's copied files."""
    if not queue.state.config.copy:
        return False
    if task.origin.forbids(Action.USE_PRIVATE_FILES) or any(
        other.origin.forbids(Action.USE_PRIVATE_FILES)
        and other.code.landed
        and not other.code.merged
        for other in peer.home[TaskStore].list_by_queue(queue.id)
    ):
        return True
    is_private = not (queue.submitter or task.options.send_copies)
    return bool(is_private and list_involved_peers(peer, task))


def install_copies(copies: Sequence[CopiedFile], directory: str) -> None:
    """Write copied files into a working directory, or raise UsageError if a link is in the way."""
    for copy in copies:
        write_untrusted_file(directory, copy.name, copy.content, copy.mode)


def _find_top(repository_path: str) -> str:
    return Git.with_user_config(repository_path).run("rev-parse", "--show-toplevel")


def _list_files(top: str, entries: Sequence[str]) -> list[str]:
    """Return the files and links at or below the entries, which may come from another peer."""
    names: dict[str, None] = {}
    for entry in entries:
        for name in () if find_path_problem(entry) else _walk_files(top, entry.removesuffix("/")):
            names[name] = None
            if len(names) > MAX_COPIED_FILES:
                raise _refuse_size()
    return sorted(names)


def _walk_files(top: str, name: str) -> Iterator[str]:
    path = os.path.join(top, name)
    if not os.path.lexists(path):
        return
    if not is_real_directory(path):
        yield name
        return
    for child in os.listdir(path):
        if child.lower() != ".git":
            yield from _walk_files(top, f"{name}/{child}")


def _refuse_size() -> UsageError:
    return UsageError(
        f"`copy` in {CONFIG_FILE} is limited to {MAX_COPIED_FILES} files and"
        f" {MAX_COPIED_BYTES >> 20} MiB; install dependencies with `setup` instead"
    )
