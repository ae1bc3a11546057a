"""Forked processes for crash tests, and ways to kill them or fail their system calls.

A job runs in a fork, so it imports nothing. Its reported output returns over a socket and counts
even if the process dies immediately afterwards. `strace` attaches before the job starts and can
list, kill at or fail each system call.
"""

from __future__ import annotations

import ctypes
import json
import os
import re
import resource
import shutil
import signal
import socket
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from soma_protocol.errors import SomaError
from tests.support.fork_server import import_all
from tests.support.polling import pause
from tests.support.processes import ChildProcess

import_all()  # Failures must hit the peer's files, not imports.

TRACEBACK_EXIT_CODE = 70
STRACE_TIMEOUT_S = 60
TRACED_SYSCALLS = (
    "openat",
    "write",
    "pwrite64",
    "fsync",
    "fdatasync",
    "ftruncate",
    "fchmod",
    "rename",
    "renameat",
    "renameat2",
    "link",
    "linkat",
    "unlink",
    "unlinkat",
    "rmdir",
    "mkdir",
    "mkdirat",
    "read",
    "pread64",
)
# Reads change nothing, so a kill there is equivalent to a kill before the next call.
READ_SYSCALLS = ("read", "pread64")
_PR_SET_PTRACER = 0x59616D61
_ANY = -1

Job = Callable[[Callable[..., None]], object]


@dataclass(frozen=True)
class ProcessResult:
    """The outcome of a forked job.

    Attributes:
        signal: The signal that killed it, or 0.
        output: The result that it reported before ending, if any.
        trace: The traceback of an unexpected exception.
        seconds: Its duration, if it completed.
    """

    signal: int
    code: int
    output: dict[str, Any] | None
    trace: str
    seconds: float | None = None

    @property
    def killed(self) -> bool:
        return self.signal == signal.SIGKILL


class ForkedProcess:
    """A child process that runs `job(report)`; if `held`, it waits for `release` first."""

    def __init__(self, job: Job, *, held: bool = False, max_file_bytes: int | None = None):
        # Socket calls are not traced, so reporting is unaffected by injected failures.
        self._out, out = socket.socketpair()
        gate, self._gate = socket.socketpair()
        sys.stdout.flush()
        self.pid = os.fork()
        if self.pid == 0:
            self._out.close()
            self._gate.close()
            _run_child(job, gate if held else None, out, max_file_bytes)
        out.close()
        gate.close()

    def release(self) -> None:
        """Let a held process start its job."""
        with suppress(BrokenPipeError):
            self._gate.send(b"!")

    def kill(self) -> None:
        """Send SIGKILL, which has no effect if the process has already exited."""
        os.kill(self.pid, signal.SIGKILL)

    def wait(self) -> ProcessResult:
        """Wait for the process to end and collect what it reported."""
        _, status = os.waitpid(self.pid, 0)
        self._gate.close()
        with self._out, self._out.makefile("rb") as out:
            lines = out.read().decode().splitlines()
        signal_number = os.WTERMSIG(status) if os.WIFSIGNALED(status) else 0
        code = 0 if signal_number else os.waitstatus_to_exitcode(status)
        output = None
        trace = ""
        seconds = None
        for line in lines:
            with suppress(json.JSONDecodeError):  # The last line may be incomplete.
                event = json.loads(line)
                output = event.get("output", output)
                trace = event.get("trace", trace)
                seconds = event.get("seconds", seconds)
        return ProcessResult(signal_number, code, output, trace, seconds)


def _run_child(
    job: Job, gate: socket.socket | None, out: socket.socket, max_file_bytes: int | None
) -> None:
    """Run a job in the child process, report its result and exit."""

    def send_event(**line: Any) -> None:
        out.sendall((json.dumps(line) + "\n").encode())

    code = 0
    try:
        if gate is not None:
            _allow_ptrace()
            gate.recv(1)
        if max_file_bytes is not None:
            # The kernel cuts writes beyond this limit short and then fails them.
            resource.setrlimit(resource.RLIMIT_FSIZE, (max_file_bytes, max_file_bytes))
        started = time.monotonic()
        job(lambda **output: send_event(output=output))  # noqa: PLW0108 - the arguments are the value
        send_event(seconds=time.monotonic() - started)
    except SomaError as error:
        code = error.exit_code
        send_event(error=str(error))
    except BaseException:  # noqa: BLE001 - the child must never return into the parent's code
        code = TRACEBACK_EXIT_CODE
        send_event(trace=traceback.format_exc())
    finally:
        os._exit(code)


def _allow_ptrace() -> None:
    with suppress(OSError, AttributeError):
        ctypes.CDLL(None).prctl(_PR_SET_PTRACER, ctypes.c_ulong(_ANY), 0, 0, 0)


def run_in_fork(job: Job) -> ProcessResult:
    """Run a job in a forked process without faults and wait for its result."""
    return ForkedProcess(job).wait()


class Syscall(NamedTuple):
    """One system call made by an operation.

    Attributes:
        occurrence: Its position among the calls of that name, as strace counts them.
        location: "home" or "share".
        may_create: Whether the call may create a file.
    """

    name: str
    occurrence: int
    location: str
    result: int
    may_create: bool

    def __str__(self) -> str:
        return f"{self.name}:{self.occurrence}"


class Strace:
    """Runs jobs under `strace`; `unavailable_reason` is empty if that works on this host."""

    def __init__(self, base: Path, home: Path, share: Path) -> None:
        self._log = base / "strace.log"
        self._locations = ((str(home), "home"), (str(share), "share"))
        self._program = shutil.which("strace") or ""
        self.unavailable_reason = "" if self._program else "needs strace: apt install strace"
        if not self.unavailable_reason and self.run(lambda report: report(fine=1)).output is None:
            self.unavailable_reason = "strace may not trace here (ptrace is forbidden)"

    def list_syscalls(self, job: Job) -> list[Syscall]:
        """Return a job's system calls on the home and the shared folder, in order."""
        self.run(job)
        syscalls: list[Syscall] = []
        counts: dict[str, int] = {}
        for line in self._log.read_text(errors="replace").splitlines():
            match = re.match(r"(\w+)\((.*)\)\s+= (-?\d+)", line)
            if match is None:
                continue
            call, arguments, result = match.groups()
            counts[call] = counts.get(call, 0) + 1
            for path, location in self._locations:
                if path in arguments:
                    may_create = "O_CREAT" in arguments
                    syscalls.append(Syscall(call, counts[call], location, int(result), may_create))
                    break
        return syscalls

    def has_injected(self) -> bool:
        """Return whether strace actually injected a failure in the last run."""
        return b"(INJECTED)" in self._log.read_bytes()

    def run(self, job: Job, *inject: str) -> ProcessResult:
        """Run a job under strace with the given injection specifications."""
        child = ForkedProcess(job, held=True)
        argv = [self._program, "-p", str(child.pid), "-s0", "-o", str(self._log)]
        calls = [spec.partition(":")[0] for spec in inject] or TRACED_SYSCALLS
        argv += ["-e", f"trace={','.join(calls)}", "-e", "signal=none"]
        argv += [] if inject else ["-y"]
        argv += [argument for spec in inject for argument in ("-e", f"inject={spec}")]
        with ChildProcess(argv, stderr=subprocess.PIPE) as tracer:
            # Wait for strace's own message. The kernel reports the tracer slightly earlier, and
            # calls in between would not be counted.
            if not any(line.endswith(b" attached\n") for line in tracer.stderr or ()):
                child.kill()
            child.release()
            result = child.wait()
            tracer.communicate(timeout=STRACE_TIMEOUT_S)
        return result


def run_and_kill(jobs: Sequence[Job], delays_s: Sequence[float | None]) -> list[ProcessResult]:
    """Run jobs concurrently and kill each after its delay in seconds (None means never)."""
    running = [ForkedProcess(job) for job in jobs]
    started = time.monotonic()
    due = sorted((delay, index) for index, delay in enumerate(delays_s) if delay is not None)
    for delay, index in due:
        pause(max(0.0, started + delay - time.monotonic()), "the kill comes at a random point")
        running[index].kill()
    return [process.wait() for process in running]
