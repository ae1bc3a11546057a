"""Run a task's child process, stream its output and kill all of its descendants.

The process inherits a slot lock, so the next worker can tell whether it is still alive. Every
descendant, even one in another session, has the attempt's ID in its environment and is found by
that.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import Thread
from typing import IO

from peer.core.clock import sleep_ms
from peer.platform.processes import (
    KILL,
    TERMINATE,
    find_processes_by_variable,
    get_detached_options,
    is_process_running,
    signal_process,
    signal_process_tree,
)
from peer.tasks.environment import TASK_VARIABLE

MAX_LINE_BYTES = 8 * 1024 * 1024  # A tool result can contain a whole file.
MAX_QUEUED_LINES = 100_000  # A process that prints faster than it is read must wait.
_GRACE_S = 5
_STEP_MS = 100
_END = b""


class TaskProcess:
    """A running child process of a task, with stdout and stderr merged into a stream of lines."""

    def __init__(
        self,
        command: Sequence[str],
        folder: str,
        environment: Mapping[str, str],
        lock_fd: int | None,
        wrap: Sequence[str] = (),
    ) -> None:
        """Start the process in a new session.

        Args:
            command: The program and its arguments.
            folder: The working directory.
            environment: The complete environment.
            lock_fd: The descriptor of a lock for the process to inherit, if any.
            wrap: The `work.wrap` prefix of `command`, which may run the rest as another user.

        Raises:
            OSError: The program cannot be started.
        """
        self._process = subprocess.Popen(
            command,
            cwd=folder,
            env=dict(environment),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            **get_detached_options(lock_fd),
        )
        self._attempt_id = environment.get(TASK_VARIABLE, "")
        self._wrap = wrap
        self._is_stopping = False
        self._lines: SimpleQueue[bytes] = SimpleQueue()
        assert self._process.stdout is not None
        Thread(target=self._read, args=(self._process.stdout,), daemon=True).start()

    def _read(self, pipe: IO[bytes]) -> None:
        with suppress(OSError, ValueError), pipe:
            while line := pipe.readline(MAX_LINE_BYTES):
                while self._lines.qsize() >= MAX_QUEUED_LINES and not self._is_stopping:
                    sleep_ms(_STEP_MS)
                self._lines.put(line)
        self._lines.put(_END)

    def write(self, text: str, *, last: bool = False) -> bool:
        """Write text to stdin, and close it if `last`. Return False if the pipe is broken."""
        assert self._process.stdin is not None
        try:
            self._process.stdin.write(text.encode())
            self._process.stdin.flush()
            if last:
                self._process.stdin.close()
        except (OSError, ValueError):
            return False
        return True

    def read_lines(self, idle_s: float) -> Iterator[str | None]:
        """Yield output lines until the process exits, and None after each silent `idle_s`."""
        has_exited = False
        while True:
            try:
                line = self._lines.get(timeout=idle_s)
            except Empty:
                if has_exited:
                    return  # A leftover descendant keeps stdout open.
                # Read once more, because its last line may have just arrived.
                has_exited = self._process.poll() is not None
                yield None
                continue
            if line == _END:
                while self._process.poll() is None:  # It has only closed stdout.
                    with suppress(subprocess.TimeoutExpired):
                        self._process.wait(idle_s)
                    yield None
                return
            yield line.decode(errors="replace").rstrip("\n")

    def stop(self) -> int:
        """Terminate or kill the process and its descendants, and return its exit code."""
        self._is_stopping = True
        if self._process.poll() is None:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(1 if self._is_stdin_closed() else 0)
        if self._process.poll() is None:
            self._send_signal(TERMINATE)
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(_GRACE_S)
        kill_leftover_processes(self._attempt_id)
        self.write("", last=True)
        if self._process.poll() is None:
            self._send_signal(KILL)
        with suppress(subprocess.TimeoutExpired):
            return self._process.wait(_GRACE_S)
        return -int(TERMINATE)  # The process cannot be killed, and still holds the lock.

    def _is_stdin_closed(self) -> bool:
        return self._process.stdin is None or self._process.stdin.closed

    def _send_signal(self, signal_number: int) -> None:
        # The process may belong to another user, so signal it through the wrapper too.
        if self._wrap:
            command = [*self._wrap, "sh", "-c", f"kill -{int(signal_number)} -{self._process.pid}"]
            with suppress(OSError, subprocess.TimeoutExpired):
                subprocess.run(command, capture_output=True, timeout=_GRACE_S, check=False)
        signal_process_tree(self._process, signal_number)


def kill_leftover_processes(attempt_id: str) -> None:
    """Kill all other processes that have an attempt's ID in their environment."""
    if not attempt_id:
        return
    for signal_number in (TERMINATE, KILL):
        pids = find_processes_by_variable(TASK_VARIABLE, attempt_id)
        for pid in pids:
            signal_process(pid, signal_number)
        for _ in range(_GRACE_S * 1000 // _STEP_MS):
            if not any(map(is_process_running, pids)):
                break
            sleep_ms(_STEP_MS)
