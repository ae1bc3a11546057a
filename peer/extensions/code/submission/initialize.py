"""Try a repository's commands as its baseline would run them, and write its `.peer.toml`.

The trial uses the last commit with the working tree's `.peer.toml`, so that the user can edit the
file and try again before committing it. Text is only ever appended to the file. That also happens
after a failed trial, because the file is the place to correct the commands.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Literal

import tomlkit

from peer.extensions.code.workspace.checks import run_checks
from peer.extensions.tasks.git.user_repository import UserRepository
from peer.extensions.tasks.repository.config_rules import CONFIG_FILE
from peer.extensions.tasks.repository.detection import describe_missing_programs, detect_in_commit
from peer.extensions.tasks.repository.mirrors import name_trial_queue
from peer.extensions.tasks.repository.repo_config import (
    MAX_CONFIG_BYTES,
    build_repository_config,
    sets_commands,
)
from peer.extensions.tasks.repository.repositories import prepare_submission
from peer.extensions.tasks.repository.toml_source import decode_source
from peer.extensions.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.extensions.tasks.wire.task_records import RepositoryConfig
from peer.extensions.tasks.workspace.hints import describe_refusals
from peer.extensions.tasks.workspace.runner import AccessNeededError, CheckBlockedError
from peer.kernel.base.caller import require_user
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.platform.shell import join_command
from soma_protocol.errors import UsageError
from soma_protocol.records import record, replace

_HEADER = """\
# How tasks set up and check this repository. They use the committed version;
# `peer task init` tries this one. Once the file is committed, a task for
# another user's peer sends the repository's history without --repo.
"""
_COMMANDS = """
# Installs the dependencies in a fresh checkout.
{setup}
# Must succeed before a result counts as checked.
{check}"""
_OPTIONS = """
# copy = [".env"]         # Ignored files that each checkout needs.
# hosts = ["github.com"]  # Hosts other than the public package registries.
# ports = [5432]          # Services on localhost.
# timeout = 60            # Minutes for setup and the check together.
"""


@record
class Trial:
    """The result of running setup and the check.

    Attributes:
        outcome: `not_tried` means that this machine lacks something that the commands need.
        problems: Each reason why the trial did not pass, with its fix if that is known.
        output: The end of a failed command's output. It is untrusted.
        sandbox: The sandbox mode in which the commands ran, or "" if nothing ran.
    """

    outcome: Literal["passed", "failed", "not_tried", "no_check"]
    problems: tuple[str, ...] = ()
    output: str = ""
    sandbox: str = ""


@record
class Initialization:
    """The result of `initialize_repository`.

    Attributes:
        path: The path of `.peer.toml`.
        change: The change to that file.
        config: The configuration that was tried.
        trial: The result of trying it.
        commit_commands: The commands that commit the file, unless it is committed already.
    """

    path: str
    change: Literal["created", "extended", "unchanged"]
    config: RepositoryConfig
    trial: Trial
    commit_commands: tuple[str, ...]


def initialize_repository(
    peer: LocalPeer, directory: str, log: Callable[[str], None]
) -> Initialization:
    """Try the configured or detected commands, and write detected ones to `.peer.toml`.

    Args:
        peer: The local peer.
        directory: A directory in the user's working tree.
        log: Receives each line of the commands' output, and a heading for each command.

    Raises:
        HumanNeededError: An agent made the call.
        UsageError: Tasks cannot run in the repository, or its `.peer.toml` is invalid.
    """
    require_user(peer.caller, f"try and write {CONFIG_FILE}")
    top = UserRepository(os.path.abspath(directory)).working_tree
    if not top:
        raise UsageError("the repository has no working tree; run this in a clone of it")
    repository = UserRepository(top)
    path = Path(top, CONFIG_FILE)
    source = _read_source(path)
    config = build_repository_config(repository.git, repository.head, source)
    trial = _try_commands(peer, repository, config, log)
    if _read_source(path) != source:
        raise UsageError(f"{CONFIG_FILE} has changed during the trial; run this command again")
    result = Initialization(str(path), "unchanged", config, trial, ())
    if not sets_commands(source) and (config.detected or not source):
        result = replace(result, change="extended" if path.exists() else "created")
        commands = _format_commands(config)
        with path.open("ab") as file:
            file.write((commands if source else _HEADER + commands + _OPTIONS).encode())
    return replace(result, commit_commands=_list_commit_commands(repository))


def _read_source(path: Path) -> str:
    if not os.path.lexists(path):
        return ""
    if path.is_symlink() or not path.is_file() or path.stat().st_size > MAX_CONFIG_BYTES:
        raise UsageError(f"{CONFIG_FILE} is not a regular file of at most 16 KiB; replace it")
    return decode_source(CONFIG_FILE, path.read_bytes())


def _try_commands(
    peer: LocalPeer,
    repository: UserRepository,
    config: RepositoryConfig,
    log: Callable[[str], None],
) -> Trial:
    if not config.check:
        problem = "no check is set, and none was detected in your last commit"
        return Trial("no_check", (f"{problem}; set `check` to the command that runs the tests",))
    if config.detected and (
        problem := describe_missing_programs(detect_in_commit(repository.git, repository.head))
    ):
        return Trial("not_tried", (problem,))
    state = prepare_submission(peer, repository.path, "", config=config)
    queue_id = name_trial_queue(peer.address, state.repository)
    queue = MergeQueue("", "", repository.path, replace(state, id=queue_id))
    with peer.home.transaction():
        peer.home[MergeQueueStore].delete(queue_id)
    try:
        result = run_checks(peer, queue, state.root, log=log)
    except CheckBlockedError as error:
        if isinstance(error, AccessNeededError):  # Only a stored queue's request can be approved.
            with peer.home.transaction():
                peer.home[MergeQueueStore].put(queue)
        return Trial("not_tried", (str(error),))
    if not result.status:
        return Trial("passed", sandbox=result.sandbox)
    hints = describe_refusals(peer, result.refusals, config, is_trial=True)
    is_lacking = any(refusal.kind in ("unreachable", "program") for refusal in result.refusals)
    problems = (result.describe(), *hints)
    return Trial("not_tried" if is_lacking else "failed", problems, result.output, result.sandbox)


def _format_commands(config: RepositoryConfig) -> str:
    if not config.detected:
        return _COMMANDS.format(setup='# setup = "make deps"\n', check='# check = "make test"\n')
    return _COMMANDS.format(
        setup=tomlkit.dumps({"setup": config.setup}), check=tomlkit.dumps({"check": config.check})
    )


def _list_commit_commands(repository: UserRepository) -> tuple[str, ...]:
    status = repository.git.run("status", "--porcelain", "--ignored", "-uall", "--", CONFIG_FILE)
    if not status:
        return ()
    git = ["git"] if os.path.samefile(".", repository.path) else ["git", "-C", repository.path]
    force = ["--force"] if status.startswith("!!") else []
    return (
        join_command([*git, "add", *force, CONFIG_FILE]),
        join_command([*git, "commit", "-m", "Configure tasks", CONFIG_FILE]),
    )
