"""Run a user-configured command with a timeout and an output limit.

The command runs without a shell or standard input, and its standard error is discarded. If it
exceeds a limit, it is killed together with its child processes.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from threading import Thread
from typing import IO

from peer.core.clock import Clock
from peer.platform.process_trees import (
    signal_process_tree,
    start_process_tree,
)
from peer.platform.processes import KILL
from peer.platform.programs import (
    resolve_command,
    restrict_search_path,
)
from soma_protocol.records import record

MAX_OUTPUT_BYTES = 16 * 1024
_KILL_GRACE_MS = 1_000  # How long to wait for a killed process to exit.


@record
class CommandResult:
    """The outcome of a command: its standard output, and an error message or "" on success."""

    output: str
    error: str = ""


def run_command(
    command: Sequence[str],
    timeout_ms: int,
    clock: Clock,
    folder: str | None,
    environment: Mapping[str, str],
) -> CommandResult:
    """Run a command to completion, reporting any failure in the result instead of raising.

    Args:
        command: The executable and its arguments.
        timeout_ms: The time after which the command is killed.
        clock: The clock that measures the timeout.
        folder: The working directory, or None for the current one.
        environment: The command's environment variables.
    """
    deadline_ms = clock.monotonic_ms() + timeout_ms
    try:
        process = start_process_tree(
            _locate_command(command, folder, environment),
            cwd=folder,
            env=restrict_search_path(environment),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
    except (OSError, ValueError) as error:  # A NUL character in the command raises ValueError.
        reason = error.strerror if isinstance(error, OSError) else None
        return CommandResult("", f"could not be started ({reason or 'invalid command'})")
    assert process.stdout is not None
    reader = _OutputReader(process.stdout)
    reader.start()
    reader.join(timeout_ms / 1000)
    failure = ""
    if reader.is_alive():
        failure = f"did not finish within {timeout_ms // 1000} s"
    elif reader.overflowed:
        failure = f"printed more than {MAX_OUTPUT_BYTES} bytes"
    else:
        with suppress(subprocess.TimeoutExpired):
            process.wait(max(deadline_ms - clock.monotonic_ms(), 0) / 1000)
        if process.returncode is None:
            failure = f"did not finish within {timeout_ms // 1000} s"
        elif process.returncode:
            failure = f"exited with code {process.returncode}"
    if process.returncode is None:
        _kill_process_group(process)
        reader.join(_KILL_GRACE_MS / 1000)
    if not reader.is_alive():
        process.stdout.close()
    return CommandResult(bytes(reader.data).decode(errors="replace"), failure)


def _locate_command(
    command: Sequence[str], folder: str | None, environment: Mapping[str, str]
) -> list[str]:
    """Resolve a command. A relative path that the user gave starts at the working directory."""
    program, *arguments = command
    if "\0" in program:
        raise ValueError("a program name cannot contain NUL")
    if os.path.dirname(program):
        program = os.path.abspath(os.path.join(folder or "", program))
    return resolve_command([program, *arguments], environment.get("PATH"))


def _kill_process_group(process: subprocess.Popen[bytes]) -> None:
    """Kill a process and all its descendants that are still in its process group."""
    signal_process_tree(process, KILL)
    with suppress(subprocess.TimeoutExpired):
        process.wait(_KILL_GRACE_MS / 1000)


class _OutputReader(Thread):
    """A thread that reads a pipe until it closes or exceeds `MAX_OUTPUT_BYTES`."""

    def __init__(self, pipe: IO[bytes]) -> None:
        # A descendant that left the session can keep the pipe open forever.
        super().__init__(daemon=True)
        self._pipe = pipe
        self.data = bytearray()
        self.overflowed = False

    def run(self) -> None:
        """Collect the output in `data`, and set `overflowed` if there is too much."""
        while chunk := os.read(self._pipe.fileno(), 4096):
            remaining = MAX_OUTPUT_BYTES - len(self.data)
            self.data += chunk[:remaining]
            if len(chunk) > remaining:
                self.overflowed = True
                return
