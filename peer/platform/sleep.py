"""Keep the machine from sleeping on idle, for no longer than this process lives.

On Linux and macOS, a system program holds the request while it runs `cat` on a pipe from this
process. The kernel closes the pipe however this process ends, so the request cannot outlive it.
Windows ties the request to the calling thread. A closed lid still puts the machine to sleep.
"""

from __future__ import annotations

import ctypes
import subprocess
import sys
from contextlib import suppress

from peer.platform.process_trees import (
    signal_process_tree,
    start_process_tree,
)
from peer.platform.processes import KILL
from peer.platform.programs import find_program, require_program

_ES_CONTINUOUS = 0x80000000
_ES_SYSTEM_REQUIRED = 0x00000001
_PROBE_TIMEOUT_S = 10
_COMMAND = (
    ("caffeinate", "-i")
    if sys.platform == "darwin"
    else ("systemd-inhibit", "--what=idle", "--who=peer", "--why=Tasks are in progress")
)


class SleepInhibitor:
    """A request that the machine stay awake. No method waits for the system or raises an error."""

    def __init__(self) -> None:
        self._is_requested = False
        self._is_thread_state_set = False
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def is_active(self) -> bool:
        """Whether the request was made and the system has not refused it so far."""
        if self._process is None:
            return self._is_thread_state_set
        return self._process.poll() is None

    def acquire(self) -> None:
        """Make the request, unless it was already made since the last `release`."""
        if self._is_requested:
            return
        self._is_requested = True
        if sys.platform == "win32":
            self._is_thread_state_set = _set_thread_state(_ES_CONTINUOUS | _ES_SYSTEM_REQUIRED)
        else:
            with suppress(OSError):
                self._process = start_process_tree(
                    _build_command(),
                    stdin=subprocess.PIPE,
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                    cwd="/",
                )

    def release(self) -> None:
        """Withdraw the request, if there is one."""
        if self._is_thread_state_set:
            _set_thread_state(_ES_CONTINUOUS)
        if self._process is not None:
            with self._process:  # This closes the pipe and reaps the process.
                if self._process.poll() is None:
                    signal_process_tree(self._process, KILL)
        self._is_requested = False
        self._is_thread_state_set = False
        self._process = None


def is_inhibitor_installed() -> bool:
    """Return whether the system has a way to prevent sleep. It may still refuse a request."""
    return sys.platform == "win32" or find_program(_COMMAND[0]) is not None


def probe_inhibitor() -> str:
    """Make and withdraw a request to stay awake. Return why it failed, or an empty string."""
    if sys.platform == "win32":
        return "" if _set_thread_state(_ES_SYSTEM_REQUIRED) else "Windows has refused"
    else:
        return _probe_command()


def _probe_command() -> str:
    try:
        process = subprocess.run(
            _build_command(), input=b"", capture_output=True, check=False, timeout=_PROBE_TIMEOUT_S
        )
    except OSError as error:
        return f"cannot run {error.filename} ({error.strerror})"
    except subprocess.TimeoutExpired:
        return f"{_COMMAND[0]} did not answer within {_PROBE_TIMEOUT_S} seconds"
    reason = " ".join(process.stderr.decode(errors="replace").split())[:200]
    return f"{_COMMAND[0]} failed ({reason or process.returncode})" if process.returncode else ""


def _build_command() -> list[str]:
    return [require_program(_COMMAND[0]), *_COMMAND[1:], require_program("cat")]


def _set_thread_state(flags: int) -> bool:
    kernel = getattr(ctypes, "windll").kernel32  # noqa: B009  # The attribute is Windows-only.
    return bool(kernel.SetThreadExecutionState(ctypes.c_uint(flags)))
