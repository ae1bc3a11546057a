"""Run a repository's setup in an agent's workspace, and keep its files out of the result.

Setup often creates files that git does not ignore, such as `.venv` or `NAME.egg-info`. The files
that git would commit are therefore listed before and after setup, inside the sandbox. The new ones
and the copied files become the workspace's *excluded paths*, which snapshots skip.

A workspace outlasts an attempt. Once setup has succeeded in it, setup runs again only after a
change to its command, its rights, a manifest or a lock file.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath

from peer.coding.code.git.snapshot import Confine
from peer.coding.code.workspace.checkout import Checkout, locate_checkout
from peer.coding.code.workspace.checks import CheckResult, require_access
from peer.coding.code.workspace.environments.prepare import (
    CacheUse,
    SetupTarget,
    run_with_setup,
)
from peer.coding.code.workspace.environments.saved_checkouts import SavedCheckout
from peer.coding.code.workspace.environments.store import hash_setup_inputs
from peer.coding.code.workspace.runner import CommandRunner, StepResult
from peer.coding.tasks.git.command import Git, infer_object_format, join_paths, split_paths
from peer.coding.tasks.git.mirror import open_staging_repository
from peer.coding.tasks.git.objects import list_changes
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.git.read_only import ChangeRefusedError
from peer.coding.tasks.repository.copies import CopiedFile, install_copies, load_copies
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.storage.merge_queues import MergeQueue
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.task_paths import WORKSPACE, get_task_dir
from peer.home.storage.paths import make_private_folder, write_private
from peer.platform.deletion import delete_tree
from peer.platform.encoding import decode_losslessly, encode_losslessly
from soma_protocol.errors import UsageError

_MAX_LISTING_BYTES = 256 << 20
# These are in a checkout's setup directory.
_LISTING = "listing"
_INPUTS_HASH = "inputs-hash"  # Of the last setup, if it succeeded.
_EXCLUDED = "excluded"
_MODIFIED = "modified"
_COPIED_HASHES = "copied-hashes"


def locate_workspace(task_folder: str) -> Checkout:
    """Return the paths of the checkout in which a task's agent works; it may not exist yet."""
    return locate_checkout(task_folder, WORKSPACE)


def run_setup(
    runner: CommandRunner,
    queue: MergeQueue,
    task: Task,
    commit: str,
    confine: Confine,
    *,
    base: str,
) -> CheckResult:
    """Copy the ignored files into a task's workspace, and run the repository's setup in it.

    Args:
        runner: The runner of the task's attempt.
        queue: The task's merge queue, which has the commands.
        task: The task, whose workspace exists.
        commit: The commit whose files it has.
        confine: Provides the sandbox for the process that lists those files.
        base: The commit that is checked out. A copy from its check can stand in for setup.

    Raises:
        CheckBlockedError: This machine's owner must provide a sandbox or approve access first.
        CheckStoppedError: The runner was stopped.
        OSError: The command cannot be started.
        SomaError: The files cannot be copied, or git failed.
    """
    peer = runner.peer
    command = queue.state.config.setup
    workspace = locate_workspace(get_task_dir(peer, task.id))
    require_access(runner, queue)
    cache_use: CacheUse = "none" if os.path.isdir(workspace.setup_directory) else "share"
    copies = load_copies(peer, queue, task)
    _record_copies(workspace, copies, commit)
    install_copies(copies, workspace.directory)
    if not command:
        return CheckResult()
    runner.require_shell("setup")
    inputs_hash = hash_setup_inputs(runner, queue, commit, copies)
    if _read_entries(workspace, _INPUTS_HASH) == [inputs_hash]:
        runner.log("--- setup has already run in this workspace")
        return CheckResult()
    delete_tree(os.path.join(workspace.setup_directory, _INPUTS_HASH))
    mirror = open_mirror(peer, queue)
    folder = get_task_dir(peer, task.id)
    rules = mirror.read_rules()
    with open_staging_repository(folder, rules, mirror) as staging:
        staging.git.run("read-tree", commit)
        prefix = confine([workspace.directory, staging.path, mirror.objects], [])
        # An interrupted setup leaves its first listing behind, so that its files count as new.
        before = _read_entries(workspace, _LISTING) or _list_files(staging.git, workspace, prefix)
        _add_entries(workspace, _LISTING, before)
        may_copy = cache_use == "share" and runner.sandbox_mode == "on"
        if may_copy and SavedCheckout(runner, queue, base, workspace, copies).restore(commit):
            end = StepResult(0, 0, "")
        else:
            target = SetupTarget(queue, workspace, commit, copies)
            end = run_with_setup(runner, target, [], cache_use)
        _record_changes(runner, workspace, before, _list_files(staging.git, workspace, prefix))
    if end.status == 0:
        _add_entries(workspace, _INPUTS_HASH, [inputs_hash])
    return CheckResult(
        end.status, end.output, command, True, runner.sandbox_mode, refusals=end.refusals
    )


def list_excluded_paths(task_folder: str) -> list[str]:
    """Return the paths in a task's workspace that were copied, or created by setup and not ignored.

    A directory's path ends with a slash.
    """
    return _read_entries(locate_workspace(task_folder), _EXCLUDED)


def list_modified_paths(task_folder: str) -> list[str]:
    """Return the tracked files that setup has changed in a task's workspace."""
    return _read_entries(locate_workspace(task_folder), _MODIFIED)


def refuse_copied_content(task_folder: str, git: Git, base: str, tree: str) -> None:
    """Refuse a snapshot that has the content of a copied file, such as `.env`, under any name.

    Args:
        task_folder: The task's folder.
        git: A repository that has `base` and `tree`.
        base: The commit on which the agent worked. Content that it has already is no secret.
        tree: The snapshot's tree.

    Raises:
        ChangeRefusedError: The agent must delete or change a file.
    """
    hashes = set(_read_entries(locate_workspace(task_folder), _COPIED_HASHES))
    if not hashes:
        return
    hashes -= {entry.split()[2] for entry in split_paths(git.run("ls-tree", "-r", "-z", base))}
    if paths := [
        change.path for change in list_changes(git, base, tree) if change.new_hash in hashes
    ]:
        raise ChangeRefusedError(
            "a result cannot contain the content of a file that .peer.toml copies, because it may"
            f" be secret; delete or change {format_paths(paths)}"
        )


def _hash_blob(content: bytes, commit: str) -> str:
    """Return the hash that git gives to a file in the repository of a commit."""
    blob = b"blob %d\0%b" % (len(content), content)
    return hashlib.new(infer_object_format(commit), blob).hexdigest()


def _record_copies(workspace: Checkout, copies: Sequence[CopiedFile], commit: str) -> None:
    """Record the copied files. The setup directory then marks the workspace as used."""
    make_private_folder(workspace.setup_directory)
    if copies:
        _add_entries(workspace, _EXCLUDED, [copy.name for copy in copies])
        hashes = [_hash_blob(copy.content, commit) for copy in copies if copy.content]
        _add_entries(workspace, _COPIED_HASHES, hashes)


def _list_files(git: Git, workspace: Checkout, prefix: Sequence[str]) -> list[str]:
    """Return the files that git would commit, each after a tag and a space. `C` means changed."""
    place = ("-C", workspace.directory, "--work-tree=.")
    kinds = ("--cached", "--modified", "--others", "--exclude-standard")
    listing = git.run_bounded(
        *place, "ls-files", "-zt", *kinds, max_bytes=_MAX_LISTING_BYTES, prefix=prefix
    )
    if listing.error:
        raise UsageError(f"git cannot list its files ({listing.error}); correct the setup command")
    return split_paths(decode_losslessly(listing.stdout))


def _record_changes(
    runner: CommandRunner, workspace: Checkout, before: Sequence[str], after: Sequence[str]
) -> None:
    changes = set(after).difference(before)
    untracked = {entry[2:] for entry in changes if entry[0] == "?"}
    if created := _collapse_new_paths({entry[2:] for entry in before}, untracked):
        _add_entries(workspace, _EXCLUDED, created)
        runner.log(f"--- created by setup and not ignored by git: {format_paths(created)}")
    if modified := sorted(entry[2:] for entry in changes if entry[0] == "C"):
        _add_entries(workspace, _MODIFIED, modified)
        runner.log(f"--- tracked files that setup has changed: {format_paths(modified)}")
    delete_tree(os.path.join(workspace.setup_directory, _LISTING))


def _collapse_new_paths(before: set[str], after: set[str]) -> list[str]:
    """Return the new paths. A new directory stands for its content, which the agent may extend."""
    directories = {parent for path in before for parent in _list_parents(path)}
    collapsed = {
        next((parent for parent in _list_parents(path) if parent not in directories), path)
        for path in after - before
    }
    return sorted(collapsed)


def _list_parents(path: str) -> list[str]:
    """Return the directories above a relative path, outermost first, each with a final slash."""
    return [f"{parent}/" for parent in reversed(PurePosixPath(path).parents[:-1])]


def _read_entries(workspace: Checkout, name: str) -> list[str]:
    with suppress(FileNotFoundError):
        return split_paths(decode_losslessly(Path(workspace.setup_directory, name).read_bytes()))
    return []


def _add_entries(workspace: Checkout, name: str, entries: Iterable[str]) -> None:
    combined = sorted({*_read_entries(workspace, name), *entries})
    make_private_folder(workspace.setup_directory)
    write_private(
        os.path.join(workspace.setup_directory, name), encode_losslessly(join_paths(combined))
    )
