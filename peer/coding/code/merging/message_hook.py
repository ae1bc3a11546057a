"""Run the user's `pre-commit` and `commit-msg` hooks for a merge (MORN-21).

Each hook runs like a check, after setup, in a checkout of its own on top of the user's commit.
`pre-commit` runs once, with the whole change staged. `commit-msg` sees no file of a result, and all
messages for one branch share its sandbox. Every other hook is reported as an omission.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from peer.coding.code.git.hooks import UserHooks
from peer.coding.code.merging.errors import MergeBlockedError, MergeError
from peer.coding.code.merging.recheck import Replay
from peer.coding.code.merging.unmerged import UserBranch
from peer.coding.code.workspace import checks
from peer.coding.code.workspace.checkout import Checkout, create_checkout, locate_checkout
from peer.coding.code.workspace.environments.prepare import SetupTarget, run_with_setup
from peer.coding.code.workspace.runner import CheckBlockedError, Step, StepResult
from peer.coding.tasks.git.command import split_paths
from peer.coding.tasks.git.message_text import MAX_MESSAGE_BYTES
from peer.coding.tasks.lifecycle.baselines import TIMEOUT_STATUS
from peer.coding.tasks.repository.copies import install_copies, load_copies
from peer.coding.tasks.repository.repo_config import read_repository_config
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.task_paths import WORKSPACE
from peer.coding.tasks.workspace.hints import describe_refusals
from peer.engines.omissions import Omission
from peer.home.local_peer import LocalPeer
from peer.home.secrets import mask_secrets
from peer.platform.shell import join_posix
from peer.platform.untrusted_files import open_untrusted_file
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

_VERIFYING_HOOKS = ("pre-commit", "commit-msg")
_COMMIT_HOOKS = (*_VERIFYING_HOOKS, "prepare-commit-msg", "post-commit", "reference-transaction")
_MESSAGE_FILE = "COMMIT_EDITMSG"
_COPIED_SETTINGS = r"^(gerrit\..*|core\.commentchar)$"
_FAILURES = {
    TIMEOUT_STATUS: "it timed out",
    126: "a program that it needs cannot be started",
    127: "a program is missing; `setup` in .peer.toml can install it",
}


class HookRejectedError(MergeError):
    """A hook has refused a change or a message."""


class HookBlockedError(MergeBlockedError):
    """The `commit-msg` hook cannot run."""

    def __init__(self, reason: str) -> None:
        super().__init__(
            f"the commit-msg hook cannot run ({reason}), so the branch is unchanged",
            "fix that, or merge again with --no-verify to skip the hook",
        )


def verify_change(
    peer: LocalPeer, replay: Replay, log: Callable[[str], None], *, verify: bool
) -> Replay:
    """Run the `pre-commit` hook if `verify` is set, and add the skipped hooks to the omissions.

    Raises:
        HookRejectedError: The hook fails with the change, but not in the same way without it.
    """
    branch = replay.branch
    if branch.is_uncommitted:
        return replay
    hooks = UserHooks(branch.repository, branch.head)
    final_hooks = ("pre-push",) if branch.is_remote else ("pre-merge-commit", "post-merge")
    omissions = list(replay.omissions)
    for name in filter(hooks.exists, (*_COMMIT_HOOKS, *final_hooks)):
        reason = ""
        if name not in _VERIFYING_HOOKS:
            reason = "a merge never runs it"
        elif not verify:
            reason = "skipped by --no-verify"
        elif name == "pre-commit":
            log(f"running the pre-commit hook of {branch.name}")
            try:
                reason = _run_pre_commit(peer, replay)
            except (CheckBlockedError, OSError, UsageError) as error:
                reason = f"it did not run: {error}"
        if reason:
            omissions.append(Omission("hook", f"{name} hook", reason))
    return replay._replace(omissions=tuple(omissions))


def _run_pre_commit(peer: LocalPeer, replay: Replay) -> str:
    """Return why the hook's verdict is missing or incomplete, or "" if it has passed."""
    branch, commits = replay.branch, replay.commits
    tasks = [step.task for step in commits]

    def run_on(commit: str) -> StepResult:
        is_unedited = f'test "$(git write-tree)" = {branch.mirror.git.resolve_tree(commit)}'
        with _open_hook(peer, branch, tasks, "pre-commit", commit) as (_, path, run):
            return run([join_posix([path]), is_unedited])

    end = run_on(commits[-1].commit)
    if not end.status:
        changes = [branch.mirror.list_changed_files(step.parent, step.commit) for step in commits]
        paths = [path for change in changes for path in change]
        return "it saw only the last version of each file" if len(set(paths)) < len(paths) else ""
    if end.index != 1:
        return "it passed, but its edits are not merged" if end.index else "setup fails before it"
    if end.status in _FAILURES:
        return f"it did not run: {_FAILURES[end.status]}"
    # Some working hooks fail if nothing is staged, so only the same failure counts.
    control = run_on(branch.head)
    endings = {re.sub(r"\d+", "", run.output.rpartition("\n")[2]) for run in (end, control)}
    if (control.index, control.status) == (end.index, end.status) and len(endings) == 1:
        return "no verdict: it fails without the change too"
    error = HookRejectedError(
        "the pre-commit hook refuses the change, so the branch is unchanged",
        f"run `peer task reject {tasks[0].id[:8] if len(set(tasks)) == 1 else 'ID'} REASON` to "
        "have the agent fix that, or merge again with --no-verify",
    )
    error.check_output = mask_secrets(end.output)
    error.hints = describe_refusals(peer, end.refusals, branch.queue.state.config)
    raise error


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
        if not UserHooks(branch.repository, branch.head).exists("commit-msg"):
            return list(texts)
        log(f"running the commit-msg hook of {branch.name}")
        with _open_hook(peer, branch, tasks, "commit-msg", branch.head) as (checkout, path, run):
            current = Path(checkout.git_directory, _MESSAGE_FILE).as_posix()  # Hooks assume it.
            scripts = []
            for index, text in enumerate(texts):
                stored = _locate_message(checkout, index).as_posix()
                Path(stored).write_bytes(f"{text}\n".encode())
                commands = (["mv", stored, current], [path, current], ["mv", current, stored])
                scripts.append(" && ".join(map(join_posix, commands)))
            if (end := run(scripts)).status:
                failure = _build_message_error(end, tasks)
                failure.check_output = mask_secrets(end.output)
                failure.hints = describe_refusals(peer, end.refusals, branch.queue.state.config)
                raise failure
            return [_read_message(checkout, index) for index in range(len(texts))]
    except HookBlockedError:
        raise
    except (CheckBlockedError, OSError, UsageError) as error:
        raise HookBlockedError(str(error)) from error


@contextmanager
def _open_hook(
    peer: LocalPeer, branch: UserBranch, tasks: Sequence[Task], name: str, commit: str
) -> Iterator[tuple[Checkout, str, Callable[[Sequence[str]], StepResult]]]:
    """Install a hook in a checkout of the branch, in which the files of a commit are staged.

    Yields:
        The checkout, the hook's path, and a function that runs setup and then some scripts.
    """
    config = read_repository_config(branch.repository.git, branch.head)
    state = replace(branch.queue.state, config=config, clone=branch.clone)
    queue = branch.queue._replace(state=state)
    slot = checks.open_runner(peer, None, tasks, config, lambda line: None, lambda: False)
    with slot as (runner, directory):
        checks.require_access(runner, queue)
        checkout = locate_checkout(os.path.realpath(directory), WORKSPACE)
        git = create_checkout(peer, queue, branch.mirror, commit, checkout)
        git.run("reset", "--soft", branch.head)
        # Hooks take a ticket's number from the name, or refuse commits to a pull request's base.
        if branch.name != "HEAD" and not (branch.is_remote and name == "pre-commit"):
            git.run("branch", "-M", "--", branch.name)
        hooks = UserHooks(branch.repository, branch.head)
        path, readable = hooks.install(name, git, checkout.directory, checkout.git_directory)
        copies = load_copies(peer, queue, *tasks)
        install_copies(copies, checkout.directory)
        target = SetupTarget(queue, checkout, commit, copies)

        def run(scripts: Sequence[str]) -> StepResult:
            steps = _build_steps(branch, scripts)
            return run_with_setup(runner, target, steps, "restore", readable)

        yield checkout, path, run


def _build_steps(branch: UserBranch, scripts: Sequence[str]) -> list[Step]:
    """Return the steps that run scripts with the user's identity."""
    repository = branch.repository
    listing = repository.open_as_user().query("config", "-z", "--get-regexp", _COPIED_SETTINGS)
    settings = dict(entry.partition("\n")[::2] for entry in split_paths(listing))
    settings["user.name"], settings["user.email"] = repository.read_identity()
    settings["author.name"], settings["author.email"] = repository.read_identity("AUTHOR")
    # These follow setup, which can change git's configuration.
    commands = [["git", "config", "--", name, value] for name, value in settings.items()]
    first = " && ".join([*map(join_posix, commands), scripts[0]])
    return [Step(f"export GIT_EDITOR=: && {script}") for script in (first, *scripts[1:])]


def _build_message_error(end: StepResult, tasks: Sequence[Task]) -> MergeError:
    """Return the error for a failure of setup, or of the hook on the message of a task."""
    if end.index == 0:
        return HookBlockedError("setup fails on your branch")
    if end.status in _FAILURES:
        return HookBlockedError(_FAILURES[end.status])
    return HookRejectedError(
        f"the commit-msg hook failed on the message of task {tasks[end.index - 1].id[:8]}, so the "
        "branch is unchanged",
        "if the hook lacks a program, add it to `setup` in .peer.toml. Otherwise merge again with "
        "--no-verify, and reword the commit with git",
    )


def _locate_message(checkout: Checkout, index: int) -> Path:
    return Path(checkout.git_directory, f"{_MESSAGE_FILE}.{index}")


def _read_message(checkout: Checkout, index: int) -> str:
    with open_untrusted_file(checkout.directory, str(_locate_message(checkout, index))) as file:
        return file.read(MAX_MESSAGE_BYTES + 1).decode(errors="replace")
