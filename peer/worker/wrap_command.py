"""The owner's program behind which everything starts that does tasks (`work.wrap`).

Rules: it has to hand on the environment, by which whatever a task left behind is found, and the
descriptor of the lock that tells the next worker whether any of it lives. It is asked before each
program, with a line for a shell, and given a time: what it drops is said at once, in words.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from peer.core.text import one_line
from peer.tasks.launcher import TASK_VARIABLE
from peer.worker.process import TaskProcess

PROBE_TIMEOUT_S: Final = 60  # a container may have to be made
_IDLE_S: Final = 1.0
_PROBE_SCRIPT: Final = (
    f'[ "${TASK_VARIABLE}" = "$1" ] || {{ echo drops the environment; exit; }};'
    ' [ -e "/dev/fd/$2" ] && echo fine || echo closes descriptors'
)
_REMEDIES: Final = {
    "drops the environment": "work.wrap drops the environment; sudo keeps it with --preserve-env",
    "closes descriptors": "work.wrap closes the descriptor of a lock; sudo keeps it with -C 256",
}


def check_wrap_command(
    wrap: Sequence[str], folder: str, environment: Mapping[str, str], lock_fd: int
) -> None:
    """OSError, with what is to be done as its text, where nothing can be done behind a wrap."""
    command = [*wrap, "sh", "-c", _PROBE_SCRIPT, "sh", environment[TASK_VARIABLE], str(lock_fd)]
    asked = TaskProcess(command, folder, environment, lock_fd, wrap)
    asked.write("", last=True)
    said = "it says nothing"
    left = PROBE_TIMEOUT_S
    for line in asked.read_lines(_IDLE_S):
        said = line or said
        left = left - (line is None)
        if not left:
            said = f"it took more than {PROBE_TIMEOUT_S} s"
            break
    asked.stop()
    if said != "fine":
        raise OSError(
            0, _REMEDIES.get(said) or f"work.wrap starts no programs: {one_line(said, 200)}"
        )
