"""Run the user's `commit-msg` hook on the messages of a merge (MORN-21).

The hook runs like a check, after setup, but in a checkout of the user's own commit. It therefore
sees no file of a result. All messages for one branch share one checkout, one setup and one sandbox.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from pathlib import Path

from peer.extensions.code.git.hooks import HOOK, MessageHook
from peer.extensions.code.merging.errors import MergeBlockedError, MergeError
from peer.extensions.code.merging.unmerged import UserBranch
from peer.extensions.code.workspace import checks
from peer.extensions.code.workspace.checkout import Checkout, create_checkout, locate_checkout
from peer.extensions.code.workspace.environments.prepare import SetupTarget, run_with_setup
from peer.extensions.engines.git.command import split_paths
from peer.extensions.tasks.git.message_text import MAX_MESSAGE_BYTES
from peer.extensions.tasks.lifecycle.baselines import TIMEOUT_STATUS
from peer.extensions.tasks.repository.copies import install_copies, load_copies
from peer.extensions.tasks.repository.repo_config import read_repository_config
from peer.extensions.tasks.storage.merge_queues import MergeQueue
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.task_paths import WORKSPACE
from peer.extensions.tasks.workspace.runner import CheckBlockedError, Step, StepResult
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.secrets import mask_secrets
from peer.kernel.platform.shell import join_posix
from peer.kernel.platform.untrusted_files import open_untrusted_file
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

_MESSAGE_FILE = "COMMIT_EDITMSG"
_COPIED_SETTINGS = r"^(gerrit\..*|core\.commentchar)$"
_FAILURES = {
    TIMEOUT_STATUS: "it timed out",
    126: "a program that it needs cannot be started",
    127: "a program is missing; `setup` in .peer.toml can install it",
}


class HookRejectedError(MergeError):
    """The `commit-msg` hook has failed on a message."""

    can_skip_hook = True


class HookBlockedError(MergeBlockedError):
    """The `commit-msg` hook cannot run."""

    can_skip_hook = True

    def __init__(self, reason: str, output: str = "") -> None:
        super().__init__(
            f"the {HOOK} hook cannot run ({reason}), so the branch is unchanged",
            "fix that, or merge again with --no-verify to skip the hook",
        )
        self.check_output = output


def run_message_hook(
    peer: LocalPeer,
    branch: UserBranch,
    tasks: Sequence[Task],
    texts: Sequence[str],
    log: Callable[[str], None],
) -> list[str]:
    """Return the messages as the hook leaves them, or unchanged if there is no hook.

    Args:
        peer: The local peer.
        branch: The user's branch, whose head is in the mirror.
        tasks: The task of each message.
        texts: The complete messages.
        log: Receives progress messages.

    Raises:
        HookRejectedError: The hook has failed on a message.
        HookBlockedError: The hook cannot run.
    """
    try:
        if not MessageHook(branch.repository, branch.head).exists():
            return list(texts)
        log(f"running the {HOOK} hook of {branch.name}")
        config = read_repository_config(branch.repository.git, branch.head)
        queue = branch.queue._replace(
            state=replace(branch.queue.state, config=config, clone=branch.clone)
        )
        slot = checks.open_runner(peer, None, tasks, config, lambda line: None, lambda: False)
        with slot as (runner, directory):
            checks.require_access(runner, queue)
            checkout = locate_checkout(os.path.realpath(directory), WORKSPACE)
            path, readable = _check_out_base(peer, queue, branch, checkout, texts)
            copies = load_copies(peer, queue, *tasks)
            install_copies(copies, checkout.directory)
            steps = _build_steps(branch, checkout, path, len(texts))
            target = SetupTarget(queue, checkout, branch.head, copies)
            end = run_with_setup(runner, target, steps, "restore", readable)
            _require_success(end, tasks)
            return [_read_message(checkout, index) for index in range(len(texts))]
    except HookBlockedError:
        raise
    except (CheckBlockedError, OSError, UsageError) as error:
        raise HookBlockedError(str(error)) from error


def _check_out_base(
    peer: LocalPeer, queue: MergeQueue, branch: UserBranch, checkout: Checkout, texts: Sequence[str]
) -> tuple[str, list[str]]:
    """Check out the branch with the messages, and return the result of `MessageHook.install`."""
    git = create_checkout(peer, queue, branch.mirror, branch.head, checkout)
    if branch.name != "HEAD":  # Some hooks take a ticket's number from the name.
        git.run("branch", "-M", "--", branch.name)
    for index, text in enumerate(texts):
        _locate_message(checkout, index).write_bytes(f"{text}\n".encode())
    hook = MessageHook(branch.repository, branch.head)
    return hook.install(checkout.directory, checkout.git_directory)


def _build_steps(branch: UserBranch, checkout: Checkout, hook_path: str, count: int) -> list[Step]:
    """Return the step that runs the hook, with the user's identity, for each message."""
    repository = branch.repository
    listing = repository.open_as_user().query("config", "-z", "--get-regexp", _COPIED_SETTINGS)
    settings = dict(entry.partition("\n")[::2] for entry in split_paths(listing))
    settings["user.name"], settings["user.email"] = repository.read_identity()
    settings["author.name"], settings["author.email"] = repository.read_identity("AUTHOR")
    # These follow setup, which can change git's configuration.
    commands = [["git", "config", "--", name, value] for name, value in settings.items()]
    current = Path(checkout.git_directory, _MESSAGE_FILE).as_posix()  # Some hooks assume the name.
    steps = []
    for index in range(count):
        stored = _locate_message(checkout, index).as_posix()
        commands += (["mv", stored, current], [hook_path, current], ["mv", current, stored])
        steps.append(Step(" && ".join(["export GIT_EDITOR=:", *map(join_posix, commands)])))
        commands = []
    return steps


def _require_success(end: StepResult, tasks: Sequence[Task]) -> None:
    """Raise if setup has failed, or the hook on the message of one of the tasks."""
    if not end.status:
        return
    output = mask_secrets(end.output)
    if end.index == 0:
        raise HookBlockedError("setup fails on your branch", output)
    if end.status in _FAILURES:
        raise HookBlockedError(_FAILURES[end.status], output)
    error = HookRejectedError(
        f"the {HOOK} hook failed on the message of task {tasks[end.index - 1].id[:8]}, so the "
        "branch is unchanged",
        "if the hook lacks a program, add it to `setup` in .peer.toml. Otherwise merge again with "
        "--no-verify, and reword the commit with git",
    )
    error.check_output = output
    raise error


def _locate_message(checkout: Checkout, index: int) -> Path:
    return Path(checkout.git_directory, f"{_MESSAGE_FILE}.{index}")


def _read_message(checkout: Checkout, index: int) -> str:
    with open_untrusted_file(checkout.directory, str(_locate_message(checkout, index))) as file:
        return file.read(MAX_MESSAGE_BYTES + 1).decode(errors="replace")
