"""Run a repository's setup in an agent's workspace, and keep its files out of the result.

Setup often creates files that git does not ignore, such as `.venv` or `NAME.egg-info`. The files
that git would commit are therefore listed before and after setup, inside the sandbox. The new ones
and the copied files become the workspace's *excluded paths*, which snapshots skip.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path, PurePosixPath

from peer.core.local_peer import LocalPeer
from peer.core.task_paths import WORKSPACE, get_task_dir
from peer.git.command import Git, infer_object_format, join_paths, split_paths
from peer.git.read_only import ChangeRefusedError, format_paths, list_changes
from peer.platform.deletion import delete_tree, make_accessible
from peer.platform.encoding import decode_losslessly, encode_losslessly
from peer.platform.shell import quote_posix
from peer.sandbox.files import open_untrusted_file
from peer.storage.paths import make_private_folder, write_private
from peer.storage.tasks.merge_queues import MergeQueue
from peer.storage.tasks.rows import Task
from peer.tasks.workspace.checkout import Checkout, locate_checkout
from peer.tasks.workspace.checks import (
    CheckResult,
    fill_package_cache,
    prepare_additions,
    require_access,
)
from peer.tasks.workspace.copies import install_copies, load_copies
from peer.tasks.workspace.package_cache import PackageCache
from peer.tasks.workspace.repositories import open_mirror
from peer.tasks.workspace.runner import CommandRunner, Step
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

_MAX_LISTING_BYTES = 256 << 20
# These are in a checkout's setup directory. The sandbox can write only the listings.
_LISTINGS = "listings"
_EXCLUDED = "excluded"
_MODIFIED = "modified"
_COPIED_HASHES = "copied-hashes"
# An interrupted setup leaves its first listings behind, so that its files still count as new.
_LISTING_SCRIPT = """[ -f {prefix}-files ] || {{
  git -c core.fsmonitor=false ls-files -z --modified >{prefix}-modified &&
  git -c core.fsmonitor=false ls-files -z --cached --others --exclude-standard >{prefix}.tmp &&
  mv {prefix}.tmp {prefix}-files
}}
"""


def locate_workspace(task_folder: str) -> Checkout:
    """Return the paths of the checkout in which a task's agent works; it may not exist yet."""
    return locate_checkout(task_folder, WORKSPACE)


def run_setup(runner: CommandRunner, queue: MergeQueue, task: Task) -> CheckResult:
    """Copy the ignored files into a task's workspace, and run the repository's setup there.

    Args:
        runner: The runner of the task's attempt.
        queue: The task's merge queue, which has the commands.
        task: The task, whose workspace exists.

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
    if copies := load_copies(peer, queue, task):
        _add_entries(workspace, _EXCLUDED, [copy.name for copy in copies])
        hashes = [_hash_blob(copy.content, queue.state.root) for copy in copies if copy.content]
        _add_entries(workspace, _COPIED_HASHES, hashes)
        install_copies(copies, workspace.directory)
    if not command:
        return CheckResult()
    runner.require_shell("setup")
    listings = os.path.join(workspace.setup_directory, _LISTINGS)
    make_private_folder(listings)
    listings = os.path.realpath(listings)
    make_accessible(listings)
    delete_tree(os.path.join(listings, "after-files"))
    before, after = (
        _LISTING_SCRIPT.format(prefix=quote_posix(os.path.join(listings, name)))
        for name in ("before", "after")
    )
    inputs = []
    if runner.sandbox_mode == "on" and not os.path.lexists(workspace.home):
        cache = PackageCache(peer, queue)
        # Uncommitted changes must not affect the packages of the repository's other tasks.
        needs_packages = not (queue.state.snapshot or cache.is_current())
        if needs_packages and open_mirror(peer, queue).git.resolve_commit(queue.state.root):
            runner.log("--- filling the package cache")
            fill_package_cache(runner, queue, task)
        inputs.append(cache.directory)
        before = cache.build_restore_script() + before
    end = runner.run_steps(
        [Step(command, before, after)],
        workspace.directory,
        inputs=inputs,
        additions=replace(prepare_additions(peer, queue, workspace), writable=(listings,)),
    )
    _record_changes(runner, workspace, listings)
    return CheckResult(
        end.status, end.output, command, True, runner.sandbox_mode, refusals=end.refusals
    )


def has_saved_changes(peer: LocalPeer, queue: MergeQueue, task: Task) -> bool:
    """Return whether an earlier attempt has changed files, which may be why setup fails."""
    saved = task.code.saved
    return bool(saved and open_mirror(peer, queue).list_changed_files(f"{saved}^", saved))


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


def _record_changes(runner: CommandRunner, workspace: Checkout, listings: str) -> None:
    try:
        files_before, files_after, modified_before, modified_after = (
            _read_listing(listings, name)
            for name in ("before-files", "after-files", "before-modified", "after-modified")
        )
    except UsageError:
        runner.log("--- git could not list the files that setup created")
    else:
        if created := _collapse_new_paths(files_before, files_after):
            _add_entries(workspace, _EXCLUDED, created)
            runner.log(f"--- created by setup and not ignored by git: {format_paths(created)}")
        if modified := sorted(modified_after - modified_before):
            _add_entries(workspace, _MODIFIED, modified)
            runner.log(f"--- tracked files that setup has changed: {format_paths(modified)}")
    delete_tree(listings)


def _read_listing(directory: str, name: str) -> set[str]:
    with open_untrusted_file(directory, name) as file:
        return set(split_paths(decode_losslessly(file.read(_MAX_LISTING_BYTES))))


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
