"""Supervise child processes that may hang, print without end or leave descendants behind.

`ProcessPipes` streams a child's input and output. `run_bounded` builds on it to collect the output
within a time and a size limit, and kills the child's whole tree if it exceeds one. `run_command`
does that for a command from the user's settings.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import Thread, Timer
from typing import IO, Literal

from peer.home.clock import SystemClock, sleep_ms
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
MAX_STDERR_BYTES = 4 * 1024 * 1024
MAX_QUEUED_CHUNKS = 64  # A process that prints faster than it is read must wait.
STDOUT = 1
STDERR = 2
_CHUNK_BYTES = 64 * 1024
_DRAIN_S = 2  # How long after the exit a leftover descendant may keep the output open.
_KILL_WAIT_S = 5
_WATCH_INTERVAL_S = 0.25
_BACKPRESSURE_MS = 20


class ProcessPipes:
    """The pipes of a child process.

    A daemon thread serves each one, because Windows cannot poll pipes. A process that stops reading
    or never closes them therefore blocks nothing.

    Attributes:
        is_discarding: Set it to drop all further output without blocking the process.
        is_abandoned: Set it to close each output pipe when the process next writes to it.
        is_stdin_closed: Whether further input can no longer arrive.
    """

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process
        self.is_discarding = self.is_abandoned = self.is_stdin_closed = False
        self._max_chunks = MAX_QUEUED_CHUNKS
        # An empty chunk ends its stream. None ends all output, or the input.
        self._output: SimpleQueue[tuple[int, bytes] | None] = SimpleQueue()
        self._input: SimpleQueue[bytes | None] = SimpleQueue()
        self._open_streams: list[int] = []
        for stream, pipe in ((STDOUT, process.stdout), (STDERR, process.stderr)):
            if pipe is not None:
                self._open_streams.append(stream)
                Thread(target=self._read, args=(stream, pipe), daemon=True).start()
        if process.stdin is not None:
            Thread(target=self._feed, args=(process.stdin,), daemon=True).start()

    def write(self, data: bytes, *, last: bool = False) -> bool:
        """Queue data for stdin, and close it if `last`. Return False if it can no longer arrive."""
        if self.is_stdin_closed:
            return False
        self._input.put(data)
        if last:
            self.is_stdin_closed = True
            self._input.put(None)
        return self._process.poll() is None

    def read_chunks(
        self, idle_s: float, *, allow_daemons: bool
    ) -> Iterator[tuple[int, bytes] | None]:
        """Yield `STDOUT` or `STDERR` with each chunk until the exit. An empty chunk ends a stream.

        Args:
            idle_s: The length of a silence after which None is yielded.
            allow_daemons: End soon after the exit, even if a descendant keeps the pipes open.
        """
        drain_timer = Timer(_DRAIN_S, self._output.put, [None])
        drain_timer.daemon = True
        while self._open_streams:
            if allow_daemons and drain_timer.ident is None and self._process.poll() is not None:
                self._max_chunks *= 2  # All that the process left in its pipes must be queued.
                drain_timer.start()
            try:
                item = self._output.get(timeout=idle_s)
            except Empty:
                yield None
                continue
            chunks = [item] if item else [(stream, b"") for stream in self._open_streams]
            for stream, chunk in chunks:
                if not chunk:
                    self._open_streams.remove(stream)
                yield stream, chunk
        drain_timer.cancel()
        while not wait_for_exit(self._process, idle_s):  # It has only closed its output.
            yield None

    def _read(self, stream: int, pipe: IO[bytes]) -> None:
        with suppress(OSError, ValueError), pipe:
            while not self.is_abandoned and (chunk := os.read(pipe.fileno(), _CHUNK_BYTES)):
                while self._output.qsize() >= self._max_chunks and not self.is_discarding:
                    sleep_ms(_BACKPRESSURE_MS)
                if not self.is_discarding:
                    self._output.put((stream, chunk))
        self._output.put((stream, b""))

    def _feed(self, pipe: IO[bytes]) -> None:
        with suppress(OSError, ValueError), pipe:
            while (data := self._input.get()) is not None:
                pipe.write(data)
                pipe.flush()
        self.is_stdin_closed = True


@record
class ProcessOutput:
    """The start of a process's stdout, the end of its stderr, and any limit that it exceeded."""

    stdout: bytes
    stderr: str
    exceeded: Literal["time", "output"] | None


def run_bounded(
    process: subprocess.Popen[bytes],
    timeout_s: float,
    max_bytes: int = MAX_OUTPUT_BYTES,
    *,
    allow_daemons: bool = False,
    watch: Callable[[float, int], None] = lambda elapsed_s, stderr_bytes: None,
) -> ProcessOutput:
    """Collect a process's output until it exits, or kill its tree when it exceeds a limit.

    Args:
        process: A result of `start_process_tree`.
        timeout_s: The time limit.
        max_bytes: The limit of the standard output. The chunk that exceeds it is still returned.
        allow_daemons: Whether a descendant may keep the pipes open after the exit.
        watch: Called four times a second with the elapsed seconds and the size of the standard
            error so far. An exception from it kills the process and is passed on.
    """
    clock = SystemClock()
    started_ms = clock.monotonic_ms()
    watched_s = 0.0
    output = {STDOUT: bytearray(), STDERR: bytearray()}
    exceeded: Literal["time", "output"] | None = None
    pipes = ProcessPipes(process)
    try:
        for item in pipes.read_chunks(
            min(_WATCH_INTERVAL_S, timeout_s), allow_daemons=allow_daemons
        ):
            if item is not None:
                output[item[0]] += item[1]
                del output[STDERR][:-MAX_STDERR_BYTES]
            elapsed_s = (clock.monotonic_ms() - started_ms) / 1000
            if len(output[STDOUT]) > max_bytes or elapsed_s >= timeout_s:
                exceeded = "time" if elapsed_s >= timeout_s else "output"
                break
            if item is None or elapsed_s - watched_s >= _WATCH_INTERVAL_S:
                watched_s = elapsed_s
                watch(elapsed_s, len(output[STDERR]))
    finally:
        pipes.is_discarding = True
        pipes.is_abandoned = process.returncode is None
        kill_process_tree(process)
    return ProcessOutput(bytes(output[STDOUT]), output[STDERR].decode(errors="replace"), exceeded)


def wait_for_exit(process: subprocess.Popen[bytes], timeout_s: float) -> bool:
    """Wait for a process to exit, and return whether it did so in time."""
    with suppress(subprocess.TimeoutExpired):
        process.wait(timeout_s)
    return process.returncode is not None


def kill_process_tree(process: subprocess.Popen[bytes]) -> None:
    """Kill a process and its descendants, unless it has been reaped and its ID may be reused."""
    if process.returncode is None:
        signal_process_tree(process, KILL)
        wait_for_exit(process, _KILL_WAIT_S)


@record
class CommandResult:
    """The outcome of a command: its standard output, and an error message or "" on success."""

    output: str
    error: str = ""


def run_command(
    command: Sequence[str], timeout_s: int, folder: str | None, environment: Mapping[str, str]
) -> CommandResult:
    """Run a command without a shell, input or standard error; report any failure in the result.

    Args:
        command: The executable and its arguments.
        timeout_s: The time after which the command is killed.
        folder: The working directory, or None for the current one.
        environment: The command's environment variables.
    """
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
    output = run_bounded(process, timeout_s)
    failure = ""
    if output.exceeded == "time":
        failure = f"did not finish within {timeout_s} s"
    elif output.exceeded == "output":
        failure = f"printed more than {MAX_OUTPUT_BYTES} bytes"
    elif process.returncode:
        failure = f"exited with code {process.returncode}"
    return CommandResult(output.stdout[:MAX_OUTPUT_BYTES].decode(errors="replace"), failure)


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
