"""Ask an agent program about the plugin and its hooks. Nothing here changes the user's settings."""

from __future__ import annotations

import json
import os
import re
import subprocess
import tempfile
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress

from peer.extensions.engines.connect.config_documents import ConfigFileError
from peer.extensions.engines.connect.connector import Connector
from peer.extensions.engines.connect.plugin_systems import PluginStatus, PluginSystem
from peer.kernel.platform.process_trees import (
    signal_process_tree,
    start_process_tree,
)
from peer.kernel.platform.processes import KILL
from peer.kernel.platform.programs import (
    find_program,
    get_system_directory,
    resolve_command,
    restrict_search_path,
)
from peer.kernel.platform.terminal import is_pipe_empty

QUERY_TIMEOUT_SECONDS = 60
_PROMPT_WAIT_SECONDS = 5


class PluginError(ConfigFileError):
    """An agent program cannot be asked about its plugins, or did not accept the plugin."""


def query_plugin(
    agent: Connector, system: PluginSystem, variables: Mapping[str, str] | None = None
) -> PluginStatus | None:
    """Return the status of the plugin in a program, or None if it is not installed.

    Args:
        agent: The program.
        system: The program's plugin system.
        variables: Additional environment variables for the program.

    Raises:
        PluginError: The program is not on PATH, or does not list its plugins.
    """
    directory = agent.directory.resolve(system.list_directory) if system.list_directory else ""
    listing = _read_output(agent, system.list_arguments, variables or {}, directory)
    # Gemini CLI prints the list on stderr, where warnings may surround it.
    for start in re.finditer(r"(?m)^[\[{]", listing):
        with suppress(ValueError, LookupError, TypeError):
            return system.parse_listing(json.JSONDecoder().raw_decode(listing, start.start())[0])
    command = " ".join((agent.name, *system.list_arguments))
    raise PluginError(f"`{command}` does not list plugins")


def require_plugin_commands(agent: Connector, system: PluginSystem) -> None:
    """Check that a program has plugin commands.

    The programs write state files whenever they start, so this uses an empty configuration
    directory, which a dry run can do too.

    Raises:
        PluginError: The program is not on PATH, or is too old.
    """
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        query_plugin(agent, system, {agent.directory.variable: directory})


def is_logged_out(agent: Connector, variables: Mapping[str, str] | None = None) -> bool:
    """Return whether a program says that it has no login; False if it cannot be asked.

    `variables` override those of the environment.
    """
    if agent.login_query is not None:
        arguments, pattern = agent.login_query
        with suppress(PluginError):
            output = _read_output(agent, arguments, variables or {}, "")
            return re.search(pattern, output) is not None
    return False


def _read_output(
    agent: Connector, arguments: Sequence[str], variables: Mapping[str, str], directory: str
) -> str:
    """Run one of a program's subcommands and return its output, or "" if it waits for a prompt.

    An old version or a wrapper script may not know the subcommand, and may read a prompt instead.
    The end of its input would then start a session, which can be billed. The input therefore stays
    open, with one space in it: a program that reads the space and keeps waiting is stopped. The
    cost is that a wrapper that forwards its input, such as `ssh`, gets only a few seconds.
    """
    read_end, write_end = os.pipe()
    with (
        open(read_end, "rb") as reader,
        open(write_end, "wb", buffering=0) as writer,
        start_program(
            agent, arguments, variables, stdin=read_end, stderr=subprocess.PIPE, directory=directory
        ) as process,
    ):
        writer.write(b" ")
        is_reading = False
        while True:
            with suppress(subprocess.TimeoutExpired):
                streams = process.communicate(timeout=_PROMPT_WAIT_SECONDS if is_reading else 1)
                return b"\n".join(streams).decode(errors="replace")
            if is_reading:
                return ""
            is_reading = is_pipe_empty(reader.fileno())


def start_outside_projects(
    argv: Sequence[str], variables: Mapping[str, str], stdin: int, stderr: int, directory: str = ""
) -> subprocess.Popen[bytes]:
    """Start a program where it reads and edits no project's settings. See `start_program`.

    Raises:
        OSError: The program cannot be started.
    """
    return start_process_tree(
        resolve_command(argv),
        stdin=stdin,
        stdout=subprocess.PIPE,
        stderr=stderr,
        cwd=directory if os.path.isdir(directory) else get_system_directory(),
        env=restrict_search_path({**os.environ, **variables}),
    )


@contextmanager
def start_program(
    agent: Connector,
    arguments: Sequence[str],
    variables: Mapping[str, str],
    *,
    stderr: int,
    stdin: int = subprocess.PIPE,
    directory: str = "",
) -> Iterator[subprocess.Popen[bytes]]:
    """Start an agent program with pipes, and kill it on exit or after the time limit.

    Args:
        agent: The program.
        arguments: Its arguments.
        variables: Additional environment variables.
        stderr: The destination of its error output, as for `subprocess.Popen`.
        stdin: The source of its input, likewise.
        directory: Its working directory. By default, it is outside every project.

    Raises:
        PluginError: The program is not on PATH, or cannot be started.
    """
    program = find_program(agent.name)
    if program is None:
        raise PluginError(f"`{agent.name}` is not on PATH")
    try:
        environment = {**agent.directory.read_variables(), **variables}
        process = start_outside_projects(
            [program, *arguments], environment, stdin, stderr, directory
        )
    except OSError as error:
        raise PluginError(f"{program} cannot be started ({error.strerror})") from error
    watchdog = threading.Timer(QUERY_TIMEOUT_SECONDS, signal_process_tree, (process, KILL))
    with process:
        watchdog.start()
        try:
            yield process
        finally:
            watchdog.cancel()
            signal_process_tree(process, KILL)  # Codex may have started a download.
