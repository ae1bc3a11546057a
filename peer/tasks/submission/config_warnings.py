"""Tell the submitter which parts of `.peer.toml` will not take effect, or need an approval."""

from __future__ import annotations

import os
from collections.abc import Sequence

from peer.core.local_peer import LocalPeer
from peer.git.command import Git, GitError
from peer.git.read_only import format_paths
from peer.storage.tasks.options import TaskOptions
from peer.storage.tasks.rows import Task
from peer.tasks.policy.confinement import runs_unconfined
from peer.tasks.workspace.network_access import find_access_blocker
from peer.tasks.workspace.repo_config import CONFIG_FILE, read_repository_config
from soma_protocol.errors import UsageError


def list_config_warnings(options: TaskOptions) -> list[str]:
    """Return warnings about an uncommitted `.peer.toml`, and about files that are not copied.

    Raises:
        UsageError: The committed file is invalid.
    """
    try:
        top = Git.with_user_config(options.repo).run("rev-parse", "--show-toplevel")
        git = Git.with_user_config(top)
        status = git.run("status", "--porcelain", "--ignored", "-uall", "--", CONFIG_FILE)
    except (GitError, UsageError):
        return []  # Submitting the task reports an unusable repository.
    if not (head := git.resolve_commit("HEAD")):
        return []
    try:
        config = read_repository_config(git, head)
    except UsageError as error:
        if status:
            raise UsageError(f"{error} (in your last commit; commit your correction)") from error
        raise
    warnings = []
    if status:
        warnings.append(f"uncommitted changes to {CONFIG_FILE} are ignored; commit them first")
    if missing := [path for path in config.copy if not os.path.lexists(os.path.join(top, path))]:
        warnings.append(f"{CONFIG_FILE} copies files that do not exist: {format_paths(missing)}")
    if options.is_remote and not options.send_copies and len(missing) < len(config.copy):
        warnings.append(
            f"the files that {CONFIG_FILE} copies stay on this machine; --send-copies sends them"
            " encrypted"
        )
    return warnings


def list_access_warnings(peer: LocalPeer, tasks: Sequence[Task]) -> list[str]:
    """Return the approvals of hosts and ports that submitted tasks may have to wait for."""
    warnings = []
    for task in tasks:
        queue = peer.home.merge_queues.find(task.code.queue)
        if queue is None or task.is_finished:
            continue
        config = queue.state.config
        if not (config.hosts or config.ports):
            continue
        if not queue.coordinator and not runs_unconfined(peer, task):
            blocker = find_access_blocker(peer, queue)
            warnings.append(blocker.reason if blocker else "")
        if task.options.is_remote:
            warnings.append(
                f"each machine must approve the hosts and ports in {CONFIG_FILE} once; run `peer"
                " task allow` there after the task has arrived"
            )
    return list(dict.fromkeys(filter(None, warnings)))
