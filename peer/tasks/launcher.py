"""Starting a worker: a process of its own, which outlives whoever started it.

It is started where a task is added and at the end of every tick, and only where there is something
to do. One that finds all slots taken, or nothing to do, ends at once.
"""

from __future__ import annotations

import os
import subprocess

from peer.core import lock
from peer.core.context import Context
from peer.core.settings import AGENT_MARKERS, effective_environment
from peer.core.version import PEER_COMMAND
from peer.storage.paths import get_home_root
from soma_protocol import HOUR_MS

WAITING_LOCK = "waiting.lock"  # of the worker that waits until a task's time comes
TASK_VARIABLE = "PEER_TASK"
AGENT_VARIABLE = "PEER_AGENT"  # the task, and the name, of an agent that a worker runs
MAX_IDLE_WAIT_MS = HOUR_MS  # for what comes due later a tick starts another one
_USER_PATH_KEY = "path"
_started_workers: list[subprocess.Popen[bytes]] = []  # by this process, which may live for weeks


def is_called_by_agent() -> bool:
    """Return whether a connected agent or a task started this process."""
    return any(map(os.environ.get, AGENT_MARKERS))


def slot_lock_name(slot: int) -> str:
    """The lock of one of the slots for workers; the kernel frees it when its worker ends."""
    return f"worker-{slot}.lock"


def list_worker_slots(peer: Context) -> range:
    """For so many workers there is room: an agent that waits for what it added takes none away."""
    return range(peer.settings.work.slots + peer.home.tasks.count_waiting_for_subtasks())


def start_worker(peer: Context) -> bool:
    """Start one where a task can begin, or will soon; False: there is no need, or it cannot be."""
    if peer.folder is None or not _is_worker_needed(peer):
        return False
    home = get_home_root(peer.folder)
    mine = dict(effective_environment(os.environ))
    if is_called_by_agent() and (user_path := peer.home.state.get_text(_USER_PATH_KEY)):
        mine["PATH"] = user_path
    for name in AGENT_MARKERS:  # an agent's `peer do` starts a worker of its owner
        mine.pop(name, None)
    quiet = subprocess.DEVNULL
    _started_workers[:] = [
        one for one in _started_workers if one.poll() is None
    ]  # which buries the dead
    command = [
        *PEER_COMMAND,
        "work",
        "--home",
        home,
        "--as",
        peer.address,
        "--network",
        peer.identity.share,
    ]
    try:
        process = subprocess.Popen(
            command,
            stdin=quiet,
            stdout=quiet,
            stderr=quiet,
            env=mine,
            cwd=peer.folder,
            start_new_session=True,
        )
    except OSError:
        return False  # this machine has no room for a process now; the next tick tries again
    _started_workers.append(process)
    return True


def record_user_path(peer: Context) -> None:
    """Remember the user's PATH, because schedulers start ticks with a shorter one.

    An agent's PATH is ignored, because the sandbox can read every directory on it.
    """
    if is_called_by_agent():
        return
    mine = os.environ.get("PATH", "")
    if mine and peer.home.state.get_text(_USER_PATH_KEY) != mine:
        with peer.home.transaction(durable=False):
            peer.home.state.put(_USER_PATH_KEY, mine)


def apply_user_path(peer: Context) -> None:
    """Let this process find what a person's shell finds."""
    os.environ["PATH"] = get_search_path(peer)


def get_search_path(peer: Context) -> str:
    """Where this process and a person's shell find programs."""
    mine = os.environ.get("PATH", "").split(os.pathsep)
    noted = (peer.home.state.get_text(_USER_PATH_KEY) or "").split(os.pathsep)
    return os.pathsep.join(dict.fromkeys(one for one in [*mine, *noted] if one))


def _is_worker_needed(peer: Context) -> bool:
    if peer.settings.telegram.chat:  # somebody may have typed something there
        return True
    tasks = peer.home.tasks
    now = peer.clock.wall_ms()
    coming = tasks.get_next_due_ms(now)
    if (
        coming is not None
        and coming <= now + MAX_IDLE_WAIT_MS
        and not lock.is_held(peer.folder, WAITING_LOCK)
    ):
        return True
    if tasks.list_awaiting_dispatch():
        from peer.tasks.dispatch import has_dispatchable_task  # most tasks are done here

        if has_dispatchable_task(peer):
            return True
    left = {
        one.slot or 0 for one in tasks.list_running()
    }  # by a worker that died, if nobody holds it
    free = list_worker_slots(peer) if tasks.has_open_task() else left
    return any(not lock.is_held(peer.folder, slot_lock_name(slot)) for slot in free)
