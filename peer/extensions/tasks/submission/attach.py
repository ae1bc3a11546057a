"""Join the tmux session of a task from `peer do --terminal`."""

from __future__ import annotations

import sys

from peer.extensions.tasks.dispatch.launcher import start_worker
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.task_paths import get_task_dir
from peer.extensions.tasks.terminal.tmux import TmuxSession
from peer.kernel.base.caller import get_agent_name
from peer.kernel.base.clock import sleep_ms
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.platform.terminal import is_terminal
from soma_protocol.errors import SomaError

_POLL_INTERVAL_MS = 200
_START_WAIT_MS = 30_000


def attach_task(peer: LocalPeer, task: Task) -> bool:
    """Show the tmux session of a task until the user leaves it or it ends.

    A task that is about to start is given `_START_WAIT_MS` to open its session.

    Returns:
        False if the task has no session, this process has no terminal, or the caller is an agent.

    Raises:
        SomaError: tmux cannot use the terminal.
    """
    is_attended = is_terminal(sys.stdin) and is_terminal(sys.stdout)
    if get_agent_name(peer.caller) or not (task.options.terminal and is_attended):
        return False
    start_worker(peer)
    tmux = TmuxSession(get_task_dir(peer, task.id))
    deadline_ms = peer.clock.monotonic_ms() + _START_WAIT_MS
    while not tmux.is_running():
        state = peer.home[TaskStore].get_by_row_id(task.row_id).state
        if state not in ("waiting", "open", "running") or peer.clock.monotonic_ms() > deadline_ms:
            return False
        sleep_ms(_POLL_INTERVAL_MS)
    if not tmux.join() and tmux.is_running():  # tmux has printed the reason.
        raise SomaError("tmux cannot use this terminal", "check the variable TERM")
    start_worker(peer)
    return True
