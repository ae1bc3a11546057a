"""Run a task's child process, stream its output and kill all of its descendants.

The process is the root of a tree (`peer.platform.process_trees`). Where a tree survives a
killed worker, it is recorded under the attempt's ID and inherits a slot lock, so the next worker
can end it and tell whether it is still alive. A descendant that has left the tree is found by the
attempt's ID in its environment.

The user's wrapper command (`work.wrap`) must pass on the environment, which identifies a task's
leftover processes, and the descriptor of the lock that tells the next worker whether any of them is
alive. It is probed with a short shell script before each process, so that a broken wrapper is
reported at once.
"""

from __future__ import annotations

import hashlib
import os
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from peer.home.caller import TASK_VARIABLE, TURN_VARIABLE
from peer.home.clock import sleep_ms
from peer.home.processes.subprocesses import STDERR, STDOUT, ProcessPipes, wait_for_exit
from peer.home.text import one_line
from peer.platform.process_trees import (
    CAN_INHERIT_LOCKS,
    delete_group_records,
    find_recorded_groups,
    get_process_group,
    signal_process_group,
    signal_process_tree,
    start_process_tree,
)
from peer.platform.processes import (
    KILL,
    TERMINATE,
    find_processes_by_variable,
    is_process_running,
    lower_priority,
    read_variable,
    signal_process,
)

MAX_LINE_BYTES = 8 * 1024 * 1024  # A tool result can contain a whole file.
_GRACE_S = 5
_STEP_MS = 100
_GROUP_RECORDS = "process-groups"  # In the identity's directory.
PROBE_TIMEOUT_S: Final = 60  # The wrapper may have to create a container.
_IDLE_S: Final = 1.0
_PROBE_SCRIPT: Final = (
    f'[ "${TASK_VARIABLE}" = "$1" ] || {{ echo no-environment; exit; }}; [ -e "/dev/fd/$2" ] && '
    "echo ok || echo no-descriptor"
)
_REMEDIES: Final = {
    "no-environment": (
        "the command in the setting work.wrap drops environment variables; with sudo, add "
        "--preserve-env"
    ),
    "no-descriptor": (
        "the command in the setting work.wrap closes the inherited lock descriptor; with sudo, "
        "add -C 256"
    ),
}


class TaskProcess:
    """A running child process of a task, whose output is a stream of lines."""

    def __init__(
        self,
        command: Sequence[str],
        folder: str,
        environment: Mapping[str, str],
        lock_fd: int | None,
        wrap: Sequence[str] = (),
        on_stderr: Callable[[str], None] | None = None,
        peer_folder: str | None = None,
    ) -> None:
        """Start the process as the root of a new tree.

        Args:
            command: The program and its arguments.
            folder: The working directory.
            environment: The complete environment.
            lock_fd: The descriptor of a lock for the process to inherit, if any.
            wrap: The `work.wrap` prefix of `command`, which may run the rest as another user.
            on_stderr: Called by `read_lines` with each line of stderr. Without it, stderr is merged
                into stdout.
            peer_folder: The directory of the peer that records the process tree, if any.

        Raises:
            OSError: The program cannot be started.
        """
        self._variable = TURN_VARIABLE if TURN_VARIABLE in environment else TASK_VARIABLE
        self._attempt_id = environment.get(self._variable, "")
        self._peer_folder = peer_folder
        self._process = start_process_tree(
            command,
            cwd=folder,
            env=dict(environment),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT if on_stderr is None else subprocess.PIPE,
            lock_fd=lock_fd,
            record_prefix=locate_group_records(peer_folder, self._attempt_id),
        )
        self.pid = self._process.pid
        lower_priority(self.pid)
        self._wrap = wrap
        self._on_stderr = on_stderr
        self.on_stdout: Callable[[bytes], None] | None = None  # It gets the undecoded output.
        self._pipes = ProcessPipes(self._process)
        self._unfinished_lines: dict[int, bytes] = {}  # By stream.

    def write(self, text: str, *, last: bool = False) -> bool:
        """Queue text for stdin, and close it if `last`. Return False if it can no longer arrive."""
        return self._pipes.write(text.encode(errors="replace"), last=last)

    def read_lines(self, idle_s: float) -> Iterator[str | None]:
        """Yield output lines until the exit, and None after stderr or each silent `idle_s`."""
        for item in self._pipes.read_chunks(idle_s, allow_daemons=True):
            if item is not None and item[0] == STDOUT and self.on_stdout is not None:
                self.on_stdout(item[1])
            yield from [None] if item is None else self._split_lines(*item)

    def _split_lines(self, stream: int, chunk: bytes) -> Iterator[str | None]:
        *lines, rest = (self._unfinished_lines.get(stream, b"") + chunk).split(b"\n")
        if rest and (not chunk or len(rest) >= MAX_LINE_BYTES):
            lines.append(rest)
            rest = b""
        self._unfinished_lines[stream] = rest
        for line in lines:
            text = line.removesuffix(b"\r").decode(errors="replace")
            if stream == STDOUT:
                yield text
            elif self._on_stderr is not None:
                self._on_stderr(text)
        if stream == STDERR or not lines:
            yield None

    def terminate(self) -> None:
        """Ask the process and its descendants to end at once. `stop` must still follow."""
        if self._process.poll() is None:
            self._send_signal(TERMINATE)

    def stop(self) -> int:
        """Terminate or kill the process and its descendants, and return its exit code."""
        is_first_call = not self._pipes.is_discarding
        self._pipes.is_discarding = True
        if not wait_for_exit(self._process, 1 if self._pipes.is_stdin_closed else 0):
            self._send_signal(TERMINATE)
            if not wait_for_exit(self._process, _GRACE_S):
                self._send_signal(KILL)
        kill_leftover_processes(self._peer_folder, self._attempt_id, self._variable)
        if is_first_call:  # Later, the ID of an empty process group may have been reused.
            signal_process_tree(self._process, KILL)
        self.write("", last=True)
        with suppress(subprocess.TimeoutExpired):
            return self._process.wait(_GRACE_S)
        return -int(TERMINATE)  # The process cannot be killed, and still holds the lock.

    def _send_signal(self, signal_number: int) -> None:
        # The process may belong to another user, so signal it through the wrapper too.
        if self._wrap:
            command = [*self._wrap, "sh", "-c", f"kill -{int(signal_number)} -{self._process.pid}"]
            with suppress(OSError, subprocess.TimeoutExpired):
                subprocess.run(command, capture_output=True, timeout=_GRACE_S, check=False)
        signal_process_tree(self._process, signal_number)


def locate_group_records(peer_folder: str | None, attempt_id: str) -> str:
    """Return the path prefix of an attempt's process group records, or "" if it has none."""
    if not (peer_folder and attempt_id):
        return ""
    name = hashlib.sha256(attempt_id.encode()).hexdigest()[:32]
    return os.path.join(peer_folder, _GROUP_RECORDS, name)


def kill_leftover_processes(
    peer_folder: str | None, attempt_id: str, variable: str = TASK_VARIABLE
) -> None:
    """Kill the recorded process groups of an attempt or turn, and all others that have its ID.

    Args:
        peer_folder: The directory of the peer that has recorded the groups, if any.
        attempt_id: The ID.
        variable: The environment variable that holds it.
    """
    if not attempt_id:
        return
    records = locate_group_records(peer_folder, attempt_id)
    group_ids: set[int] = set()
    for signal_number in (TERMINATE, KILL):
        pids = find_processes_by_variable(variable, attempt_id)
        # A group stays listed, because the first signal may end the members that identify it.
        group_ids.update(find_recorded_groups(records, pids))
        if not (pids or group_ids):
            break
        group_ids = {group for group in group_ids if signal_process_group(group, signal_number)}
        for pid in pids:
            if get_process_group(pid) in group_ids:
                continue  # A second signal may abort a clean-up.
            # Windows reuses PIDs quickly, and this process may have exited during the search.
            if read_variable(pid, variable) == attempt_id:
                signal_process(pid, signal_number)
        for _ in range(_GRACE_S * 1000 // _STEP_MS):
            if not (any(map(is_process_running, pids)) or find_recorded_groups(records)):
                break
            sleep_ms(_STEP_MS)
    delete_group_records(records)


def check_wrap_command(
    wrap: Sequence[str], folder: str, environment: Mapping[str, str], lock_fd: int
) -> None:
    """Check that the user's `work.wrap` command, which starts each task process, is usable.

    It must start the given program and pass on the environment and the worker's lock.

    Args:
        wrap: The wrapper's program and arguments.
        folder: The working directory.
        environment: The environment of the task's process.
        lock_fd: The descriptor that the process must inherit.

    Raises:
        OSError: The wrapper is unusable. The message suggests a fix.
    """
    if not CAN_INHERIT_LOCKS:
        raise OSError(0, "work.wrap is not supported on Windows; clear that setting, or use WSL 2")
    command = [*wrap, "sh", "-c", _PROBE_SCRIPT, "sh", environment[TASK_VARIABLE], str(lock_fd)]
    probe = TaskProcess(command, folder, environment, lock_fd, wrap)
    probe.write("", last=True)
    output = "it printed nothing"
    remaining_s = PROBE_TIMEOUT_S
    for line in probe.read_lines(_IDLE_S):
        output = line or output
        remaining_s -= 1 if line is None else 0
        if not remaining_s:
            output = f"the test run took more than {PROBE_TIMEOUT_S} s"
            break
    probe.stop()
    if output != "ok":
        raise OSError(
            0, _REMEDIES.get(output) or f"work.wrap cannot start programs: {one_line(output, 200)}"
        )
