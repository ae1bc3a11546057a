"""Start an agent program to ask it about its login or its hooks, outside every project."""

from __future__ import annotations

import os
import re
import subprocess
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress

from peer.engines.connect.connector import Connector
from peer.platform.process_trees import signal_process_tree, start_process_tree
from peer.platform.processes import KILL
from peer.platform.programs import (
    get_system_directory,
    resolve_command,
    restrict_search_path,
)

_QUERY_TIMEOUT_S = 60
_LOGIN_TIMEOUT_S = 8


def is_logged_out(agent: Connector, variables: Mapping[str, str]) -> bool:
    """Return whether a program says that it has no login; False if it cannot be asked.

    Its input stays open. A wrapper that takes the query for a prompt would otherwise start a
    session, which can be billed.
    """
    if agent.login_query is not None:
        arguments, pattern = agent.login_query
        with (
            suppress(OSError, subprocess.TimeoutExpired),
            start_program(agent, arguments, variables, stderr=subprocess.STDOUT) as process,
        ):
            assert process.stdout is not None
            process.wait(_LOGIN_TIMEOUT_S)
            return re.search(pattern.encode(), process.stdout.read()) is not None
    return False


@contextmanager
def start_program(
    agent: Connector, arguments: Sequence[str], variables: Mapping[str, str], *, stderr: int
) -> Iterator[subprocess.Popen[bytes]]:
    """Start a program with pipes and further variables, and kill it on exit or after a minute.

    Raises:
        OSError: The program cannot be started.
    """
    with start_process_tree(
        resolve_command([agent.name, *arguments]),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=stderr,
        cwd=get_system_directory(),
        env=restrict_search_path({**os.environ, **agent.directory.read_variables(), **variables}),
    ) as process:
        watchdog = threading.Timer(_QUERY_TIMEOUT_S, signal_process_tree, (process, KILL))
        watchdog.start()
        try:
            yield process
        finally:
            watchdog.cancel()
            signal_process_tree(process, KILL)  # Codex may have started a download.
