"""Verify the user's wrapper command (`work.wrap`), through which all task processes start.

The wrapper must pass on the environment, which identifies a task's leftover processes, and the
descriptor of the lock that tells the next worker whether any of them is alive. It is probed with a
short shell script before each process, so that a broken wrapper is reported at once.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from peer.core.task_environment import TASK_VARIABLE
from peer.core.text import one_line
from peer.platform.process_trees import CAN_INHERIT_LOCKS
from peer.sandbox.process import TaskProcess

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
