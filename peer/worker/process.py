"""A program that does a task: what it prints comes line by line, and it ends with all it started.

Rules: it holds the lock of its slot as its worker does, so that the next worker knows whether it
still lives. Whatever it started, also outside its session, has the task in its environment, and is
found by that.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import Thread
from typing import IO

from peer.core.clock import sleep_ms
from peer.tasks.launcher import TASK_VARIABLE

MAX_LINE_BYTES = 8 * 1024 * 1024  # a result of a tool may be a whole file
MAX_QUEUED_LINES = 100_000  # that wait to be heard; whoever prints faster waits, too
_GRACE_S = 5
_STEP_MS = 100
_END = b""


class TaskProcess:
    """A program as it runs; `lines` brings what it prints."""

    def __init__(
        self,
        command: Sequence[str],
        folder: str,
        environment: Mapping[str, str],
        lock_fd: int | None,
        wrap: Sequence[str] = (),
    ) -> None:
        """`held`: the descriptor of a lock that it is to hold. OSError where it cannot be run.

        `wrap`: what the command begins with that may run the rest as somebody else.
        """
        self._process = subprocess.Popen(
            command,
            cwd=folder,
            env=dict(environment),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
            pass_fds=() if lock_fd is None or os.name != "posix" else (lock_fd,),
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
        """Give it something on its stdin; `last`: and close that. False: it listens no more."""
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
        """What it prints until it ends; None whenever that was nothing for so long."""
        ended = False
        while True:
            try:
                line = self._lines.get(timeout=idle_s)
            except Empty:
                if ended:
                    return  # something it left behind holds its stdout
                ended = self._process.poll() is not None  # its last line may have come meanwhile
                yield None
                continue
            if line == _END:
                while self._process.poll() is None:  # it only closed its stdout
                    with suppress(subprocess.TimeoutExpired):
                        self._process.wait(idle_s)
                    yield None
                return
            yield line.decode(errors="replace").rstrip("\n")

    def stop(self) -> int:
        """End it, first asking, with whatever it left behind; returns its exit status."""
        self._is_stopping = True
        if self._process.poll() is None:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(1 if self._is_stdin_closed() else 0)
        if self._process.poll() is None:
            self._send_signal(signal.SIGTERM)
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(_GRACE_S)
        kill_leftover_processes(self._attempt_id)
        self.write("", last=True)
        if self._process.poll() is None:
            self._send_signal(getattr(signal, "SIGKILL", signal.SIGTERM))
        with suppress(subprocess.TimeoutExpired):
            return self._process.wait(_GRACE_S)
        return -int(signal.SIGTERM)  # nobody here can end it, and it still holds the lock

    def _is_stdin_closed(self) -> bool:
        return self._process.stdin is None or self._process.stdin.closed

    def _send_signal(self, number: int) -> None:
        if self._wrap:  # whoever it runs as can end it, which may not be me
            command = [*self._wrap, "sh", "-c", f"kill -{int(number)} -{self._process.pid}"]
            with suppress(OSError, subprocess.TimeoutExpired):
                subprocess.run(command, capture_output=True, timeout=_GRACE_S, check=False)
        with suppress(OSError):
            if os.name == "posix":
                os.killpg(self._process.pid, number)
            else:
                self._process.terminate()


def kill_leftover_processes(attempt_id: str) -> None:
    """End every process that has this task in its environment, but for this one."""
    for number in (signal.SIGTERM, getattr(signal, "SIGKILL", signal.SIGTERM)):
        left = _find_processes(attempt_id)
        for pid in left:
            with suppress(OSError):
                os.kill(pid, number)
        for _ in range(_GRACE_S * 1000 // _STEP_MS):
            if not (left := [pid for pid in left if os.path.exists(f"/proc/{pid}/environ")]):
                break
            sleep_ms(_STEP_MS)


def _find_processes(attempt_id: str) -> list[int]:
    """Linux tells what stands in the environment of a process; elsewhere its session has to do."""
    if not attempt_id or not os.path.isdir("/proc/self"):
        return []
    wanted = f"{TASK_VARIABLE}={attempt_id}".encode()
    found = []
    for name in os.listdir("/proc"):
        if name.isdigit() and int(name) != os.getpid():
            with suppress(OSError), open(f"/proc/{name}/environ", "rb") as file:
                if wanted in file.read().split(b"\0"):
                    found.append(int(name))
    return found
