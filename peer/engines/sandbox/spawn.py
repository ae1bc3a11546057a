"""Start the processes of tasks, checks and engines as the user's settings require."""

from __future__ import annotations

import os
from collections.abc import Callable

from peer.engines.sandbox.environment import allowed_environment
from peer.engines.sandbox.launch import Launch
from peer.engines.settings import WORK
from peer.home.caller import TASK_VARIABLE
from peer.home.config.channel_settings import list_token_sources
from peer.home.config.settings import strip_privileged_variables
from peer.home.local_peer import LocalPeer
from peer.home.processes.child_process import TaskProcess, check_wrap_command
from peer.home.secret_files import remove_stored_tokens
from peer.platform.programs import resolve_command, restrict_search_path
from peer.platform.shell import split_command

# If a git hook runs `peer do`, the git variables name the hook's repository.
_DROPPED_VARIABLES = ("PEER_NAME", "GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_PREFIX")
# A shell may still have this after `telegram.token` was changed to name a file.
_FORMER_SECRETS = ("TELEGRAM_TOKEN",)


def build_unconfined_environment(peer: LocalPeer, *, is_trusted: bool) -> dict[str, str]:
    """Return the environment for a program that runs outside the sandbox.

    A trusted task inherits nearly all variables. Any other task gets only the allowlist.
    """
    if not is_trusted:
        allowed = allowed_environment(os.environ, peer.settings[WORK].env.split())
        return remove_stored_tokens(peer.folder, allowed)
    dropped = (*_DROPPED_VARIABLES, *_FORMER_SECRETS, *list_token_sources(peer.settings))
    return {
        name: value
        for name, value in strip_privileged_variables(os.environ).items()
        if name not in dropped and "PASSPHRASE" not in name.upper()
    }


def start_process(
    peer: LocalPeer,
    launch: Launch,
    name: str,
    lock_fd: int | None,
    on_stderr: Callable[[str], None] | None = None,
    variable: str = TASK_VARIABLE,
) -> TaskProcess:
    """Start a process, through the user's `work.wrap` command if it is set.

    Args:
        peer: The local peer.
        launch: The command, its directory and its environment.
        name: The ID of the attempt, check or turn, by which its leftover processes are found.
        lock_fd: The descriptor of a lock for the process to inherit, if any.
        on_stderr: Receives the lines of stderr, which are otherwise merged into the output.
        variable: The environment variable that gets `name`.

    Raises:
        OSError: The program or the `work.wrap` command cannot be started.
    """
    launch, wrap = resolve_launch(peer, launch, name, lock_fd, variable)
    return TaskProcess(
        launch.command,
        launch.directory,
        launch.environment,
        lock_fd,
        wrap,
        on_stderr,
        peer.folder,
    )


def resolve_launch(
    peer: LocalPeer, launch: Launch, name: str, lock_fd: int | None, variable: str = TASK_VARIABLE
) -> tuple[Launch, list[str]]:
    """Return the complete command for `start_process`, and the `work.wrap` prefix that it has."""
    environment = restrict_search_path({**launch.environment, variable: name})
    search_path = environment.get("PATH")
    if wrap := split_command(peer.settings[WORK].wrap):
        wrap = resolve_command(wrap, search_path)
    if wrap and lock_fd is not None:
        check_wrap_command(wrap, launch.directory, environment, lock_fd)
    # No argument can contain a NUL character.
    command = [word.replace("\0", "") for word in resolve_command(launch.command, search_path)]
    return Launch([*wrap, *command], launch.directory, environment), wrap
