"""Run a repository's setup in an agent's workspace, and keep its files out of the result.

Setup often creates files that git does not ignore, such as `.venv` or `NAME.egg-info`. The files
that git would commit are therefore listed before and after setup, inside the sandbox. The new ones
and the copied files become the workspace's *excluded paths*, which snapshots skip.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath

from peer.core.context import Context
from peer.core.deletion import delete_tree, make_accessible
from peer.platform.shell import quote_argument
from peer.sandbox.files import open_untrusted_file
from peer.storage.merge_queues import MergeQueue
from peer.storage.paths import make_private_folder, write_private
from peer.storage.tasks import Task
from peer.tasks.access import find_access_blocker
from peer.tasks.checkout import Checkout, locate_checkout
from peer.tasks.checks import CheckResult, fill_package_cache, prepare_additions
from peer.tasks.copies import install_copies, load_copies
from peer.tasks.git import join_paths, split_paths
from peer.tasks.package_cache import PackageCache
from peer.tasks.paths import WORKSPACE, get_task_dir
from peer.tasks.read_only import format_paths
from peer.tasks.repositories import open_mirror
from peer.tasks.runner import CheckBlockedError, CommandRunner, Step
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

_MAX_LISTING_BYTES = 256 << 20
# These are in a checkout's setup directory. The sandbox can write only the listings.
_LISTINGS = "listings"
_EXCLUDED = "excluded"
_MODIFIED = "modified"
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
    if runner.sandbox_mode == "on" and (reason := find_access_blocker(peer, queue)):
        raise CheckBlockedError(reason)
    if copies := load_copies(peer, queue, task):
        _add_paths(workspace, _EXCLUDED, [copy.name for copy in copies])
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
        _LISTING_SCRIPT.format(prefix=quote_argument(os.path.join(listings, name)))
        for name in ("before", "after")
    )
    inputs = []
    if runner.sandbox_mode == "on" and not os.path.lexists(workspace.home):
        cache = PackageCache(peer, queue)
        if not cache.is_current() and open_mirror(peer, queue).git.resolve_commit(queue.state.root):
            runner.log("--- filling the package cache")
            fill_package_cache(runner, queue, task)
        inputs.append(cache.directory)
        before = cache.build_restore_script() + before
    end = runner.run_steps(
        [Step(command, before, after)],
        workspace.directory,
        git_directory=workspace.git_directory,
        inputs=inputs,
        additions=replace(prepare_additions(peer, queue, workspace), writable=(listings,)),
    )
    _record_changes(runner, workspace, listings)
    return CheckResult(end.status, end.output, command, True, runner.sandbox_mode)


def has_saved_changes(peer: Context, queue: MergeQueue, task: Task) -> bool:
    """Return whether an earlier attempt has changed files, which may be why setup fails."""
    saved = task.code.saved
    return bool(saved and open_mirror(peer, queue).list_changed_files(f"{saved}^", saved))


def list_excluded_paths(task_folder: str) -> list[str]:
    """Return the paths in a task's workspace that were copied, or created by setup and not ignored.

    A directory's path ends with a slash.
    """
    return _read_paths(locate_workspace(task_folder), _EXCLUDED)


def list_modified_paths(task_folder: str) -> list[str]:
    """Return the tracked files that setup has changed in a task's workspace."""
    return _read_paths(locate_workspace(task_folder), _MODIFIED)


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
            _add_paths(workspace, _EXCLUDED, created)
            runner.log(f"--- created by setup and not ignored by git: {format_paths(created)}")
        if modified := sorted(modified_after - modified_before):
            _add_paths(workspace, _MODIFIED, modified)
            runner.log(f"--- tracked files that setup has changed: {format_paths(modified)}")
    delete_tree(listings)


def _read_listing(directory: str, name: str) -> set[str]:
    with open_untrusted_file(directory, name) as file:
        return set(split_paths(os.fsdecode(file.read(_MAX_LISTING_BYTES))))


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


def _read_paths(workspace: Checkout, name: str) -> list[str]:
    with suppress(FileNotFoundError):
        return split_paths(os.fsdecode(Path(workspace.setup_directory, name).read_bytes()))
    return []


def _add_paths(workspace: Checkout, name: str, paths: Iterable[str]) -> None:
    combined: Sequence[str] = sorted({*_read_paths(workspace, name), *paths})
    make_private_folder(workspace.setup_directory)
    write_private(os.path.join(workspace.setup_directory, name), os.fsencode(join_paths(combined)))
