"""One act in a process of its own, and the ways to strike it.

A process is a fork of this one, so nothing is imported anew; what it prints at its end comes back
over a pipe, and is believed even if the process dies right after it. `strace` follows a process
from before its first step: its calls can be listed, killed at, and made to fail.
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

import_all()  # a process is struck at its own files, not at those of its program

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
READ_SYSCALLS = (
    "read",
    "pread64",
)  # they change nothing, so dying there is dying before the next call
_PR_SET_PTRACER = 0x59616D61
_ANY = -1

Job = Callable[[Callable[..., None]], object]


@dataclass(frozen=True)
class ProcessResult:
    """How a process ended: by a signal or with a code; `said` is what it had printed by then."""

    signal: int
    code: int
    output: dict[str, Any] | None
    trace: str
    seconds: float | None = None

    @property
    def killed(self) -> bool:
        return self.signal == signal.SIGKILL


class ForkedProcess:
    """A fork that does `work(say)`; where `held`, only once it is told to `go`."""

    def __init__(self, job: Job, *, held: bool = False, max_file_bytes: int | None = None):
        # Sockets: no call that `strace` counts, or makes fail, says what a process has to say.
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
        """Let it begin."""
        with suppress(BrokenPipeError):
            self._gate.send(b"!")

    def kill(self) -> None:
        """SIGKILL; nothing where it has ended."""
        os.kill(self.pid, signal.SIGKILL)

    def wait(self) -> ProcessResult:
        """Wait for it."""
        _, status = os.waitpid(self.pid, 0)
        self._gate.close()
        with self._out, self._out.makefile("rb") as out:
            lines = out.read().decode().splitlines()
        died = os.WTERMSIG(status) if os.WIFSIGNALED(status) else 0
        code = 0 if died else os.waitstatus_to_exitcode(status)
        said = None
        trace = ""
        seconds = None
        for line in lines:
            with suppress(json.JSONDecodeError):  # the last line may be half a line
                what = json.loads(line)
                said = what.get("said", said)
                trace = what.get("trace", trace)
                seconds = what.get("seconds", seconds)
        return ProcessResult(died, code, said, trace, seconds)


def _run_child(
    job: Job, gate: socket.socket | None, out: socket.socket, max_file_bytes: int | None
) -> None:
    """The child's whole life."""

    def tell(**line: Any) -> None:
        out.sendall((json.dumps(line) + "\n").encode())

    code = 0
    try:
        if gate is not None:
            _allow_ptrace()
            gate.recv(1)
        if max_file_bytes is not None:
            # Writes beyond it are short, and then fail: real ones, by the kernel.
            resource.setrlimit(resource.RLIMIT_FSIZE, (max_file_bytes, max_file_bytes))
        began = time.monotonic()
        job(lambda **said: tell(said=said))  # noqa: PLW0108 - the words are its value
        tell(seconds=time.monotonic() - began)
    except SomaError as error:
        code = error.exit_code
        tell(error=str(error))
    except BaseException:  # noqa: BLE001 - a forked child must end here, whatever happened
        code = TRACEBACK_EXIT_CODE
        tell(trace=traceback.format_exc())
    finally:
        os._exit(code)


def _allow_ptrace() -> None:
    with suppress(OSError, AttributeError):
        ctypes.CDLL(None).prctl(_PR_SET_PTRACER, ctypes.c_ulong(_ANY), 0, 0, 0)


def run_in_fork(job: Job) -> ProcessResult:
    """The same undisturbed."""
    return ForkedProcess(job).wait()


class Syscall(NamedTuple):
    """A system call of an act: which, the how-manieth of its name (as strace counts), its result.

    `where` is home or share. `makes`: it may create a file.
    """

    name: str
    occurrence: int
    location: str
    result: int
    may_create: bool

    def __str__(self) -> str:
        return f"{self.name}:{self.occurrence}"


class Strace:
    """Processes under `strace`. `missing` says why there is none, or is empty."""

    def __init__(self, base: Path, home: Path, share: Path) -> None:
        self._log = base / "strace.log"
        self._locations = ((str(home), "home"), (str(share), "share"))
        self._program = shutil.which("strace") or ""
        self.unavailable_reason = "" if self._program else "needs strace: apt install strace"
        if not self.unavailable_reason and self.run(lambda say: say(fine=1)).output is None:
            self.unavailable_reason = "strace may not trace here (ptrace is forbidden)"

    def list_syscalls(self, job: Job) -> list[Syscall]:
        """The calls that an act makes in home and share, in order."""
        self.run(job)
        found: list[Syscall] = []
        seen: dict[str, int] = {}
        for line in self._log.read_text(errors="replace").splitlines():
            match = re.match(r"(\w+)\((.*)\)\s+= (-?\d+)", line)
            if match is None:
                continue
            call, words, result = match.groups()
            seen[call] = seen.get(call, 0) + 1
            for path, where in self._locations:
                if path in words:
                    makes = "O_CREAT" in words
                    found.append(Syscall(call, seen[call], where, int(result), makes))
                    break
        return found

    def has_injected(self) -> bool:
        """Whether a call of the last act was really made to fail, or to lie."""
        return b"(INJECTED)" in self._log.read_bytes()

    def run(self, job: Job, *inject: str) -> ProcessResult:
        """An act under strace, with these injections."""
        child = ForkedProcess(job, held=True)
        words = [self._program, "-p", str(child.pid), "-s0", "-o", str(self._log)]
        calls = [one.partition(":")[0] for one in inject] or TRACED_SYSCALLS
        words += ["-e", f"trace={','.join(calls)}", "-e", "signal=none"]
        words += [] if inject else ["-y"]
        words += [word for one in inject for word in ("-e", f"inject={one}")]
        with subprocess.Popen(words, stderr=subprocess.PIPE) as tracer:
            # The kernel names the tracer a moment earlier, and calls of that moment go uncounted.
            if not any(line.endswith(b" attached\n") for line in tracer.stderr or ()):
                child.kill()
            child.release()
            end = child.wait()
            tracer.communicate(timeout=STRACE_TIMEOUT_S)
        return end


def run_and_kill(jobs: Sequence[Job], delays_s: Sequence[float | None]) -> list[ProcessResult]:
    """Processes at once, each killed after so many seconds (None: never)."""
    running = [ForkedProcess(work) for work in jobs]
    began = time.monotonic()
    due = sorted((delay, n) for n, delay in enumerate(delays_s) if delay is not None)
    for delay, n in due:
        time.sleep(max(0.0, began + delay - time.monotonic()))
        running[n].kill()
    return [process.wait() for process in running]
