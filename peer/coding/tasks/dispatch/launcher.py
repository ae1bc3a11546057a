"""Start a worker as a detached process that outlives its parent.

This is attempted whenever a task is added and at the end of every tick, but only if there is work.
A worker that finds no free slot or no task exits, unless the service reuses it (`idle_workers`).

Workers also keep the machine from sleeping on idle. While all tasks are on other peers or delayed,
one stays alive only for that, because a sleeping machine would not assign, check or retry anything.
"""

from __future__ import annotations

import glob
import os
import subprocess
from contextlib import suppress

from peer.coding.forge.schedule import is_poll_due
from peer.coding.tasks.dispatch.idle_workers import MARKER_PREFIX, remove_marker
from peer.coding.tasks.dispatch.shell_logins import is_login_needed
from peer.coding.tasks.lifecycle import faults
from peer.coding.tasks.lifecycle.merge_state import list_ready_tasks
from peer.coding.tasks.state_keys import INHIBITOR_REFUSED_AT, LATE_REPORT, UNREPORTED_WORK
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.slots import list_worker_slots
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.sync import TaskSyncStore
from peer.coding.tasks.storage.transfers import TransferStore
from peer.coding.tasks.storage.worker_files import (
    ATTEMPT_LOCK,
    WAITING_LOCK,
    list_open_attempts,
    name_merge_lock,
    slot_lock_name,
)
from peer.coding.tasks.task_paths import get_task_dir
from peer.coding.tasks.wire.tasks import BUILTIN_METHODS
from peer.coding.tasks.workspace.in_use import list_tasks_with_workspace
from peer.engines.environment import start_user_process
from peer.engines.settings import WORK
from peer.home import lock
from peer.home.caller import TASK_VARIABLE
from peer.home.local_peer import LocalPeer
from peer.home.processes.departure import is_departing
from peer.home.storage.paths import get_home_root, write_private
from peer.home.version import PEER_COMMAND
from peer.platform.process_trees import CAN_LEAVE_PROCESS_TREE
from peer.platform.sleep import SleepInhibitor, is_inhibitor_installed
from peer.service.scheduling.demand import update_service_demand
from soma_protocol import HOUR_MS
from soma_protocol.errors import HomeError

MAX_IDLE_WAIT_MS = HOUR_MS  # A later tick starts a worker for tasks that are due after this.
_WORKER_REQUEST = "worker.request"  # In the identity's directory.
# A daemon may run for weeks, so it must reap its children. Each has its marker's path, or "".
_started_workers: list[tuple[subprocess.Popen[bytes], str]] = []
# The last worker that was started for a free slot, and the time, by the peer's directory and slot.
_workers_by_slot: dict[tuple[str | None, int], tuple[subprocess.Popen[bytes], int]] = {}
_MAX_START_MS = 5_000
_RETRY_INTERVAL_MS = HOUR_MS


def start_worker(peer: LocalPeer) -> bool:
    """Start a worker if a task can start soon or needs the machine awake, or a job is due.

    The service wakes one of its idle workers instead, if it has any.

    Returns:
        False if no worker is needed or the process cannot be created.
    """
    if is_departing(peer.folder):
        return False
    update_service_demand(peer)
    if peer.folder is None or not _is_worker_needed(peer):
        return False
    if os.environ.get(TASK_VARIABLE) and not CAN_LEAVE_PROCESS_TREE:
        # The new worker would be killed with this task, so the task's worker must start it.
        with suppress(OSError):
            write_private(os.path.join(peer.folder, _WORKER_REQUEST), b"")
        return False
    _started_workers[:] = [entry for entry in _started_workers if entry[0].poll() is None]
    home = get_home_root(peer.folder)
    options = ["--home", home, "--as", peer.address, "--network", peer.identity.share]
    marker = ""
    if peer.is_resident:
        if _wake_idle_worker(peer.folder):
            return True
        idle_id = int.from_bytes(peer.entropy.random_bytes(8))
        marker = os.path.join(peer.folder, f"{MARKER_PREFIX}{idle_id}")
        options += ["--idle-id", str(idle_id)]
    try:
        process = start_user_process(home, [*PEER_COMMAND, "work", *options], peer.folder)
    except OSError:
        return False  # The next tick tries again.
    _started_workers.append((process, marker))
    return True


def _wake_idle_worker(folder: str) -> bool:
    """Wake the oldest idle worker, so that surplus ones exit. Return False if none is idle."""
    prefix = os.path.join(folder, MARKER_PREFIX)
    markers = [marker for _, marker in _started_workers if marker.startswith(prefix)]
    if not markers:
        for leftover in glob.glob(f"{glob.escape(prefix)}*"):  # Killed workers leave these.
            remove_marker(leftover)
    return any(map(remove_marker, markers))


def start_requested_worker(peer: LocalPeer) -> None:
    """Start a worker that was requested from inside a task's process tree; see `start_worker`."""
    if peer.folder is not None:
        with suppress(OSError):
            os.unlink(os.path.join(peer.folder, _WORKER_REQUEST))
            start_worker(peer)


def start_parallel_worker(peer: LocalPeer) -> None:
    """Start another worker if a task is ready, and a free slot has no worker on its way.

    A worker needs about a second to load and lock its slot. It then starts the next one itself.
    """
    if not has_startable_task(peer):
        return
    now_ms = peer.clock.monotonic_ms()
    for slot in list_worker_slots(peer):
        if lock.is_held(peer.folder, slot_lock_name(slot)):
            continue
        worker, started_ms = _workers_by_slot.get((peer.folder, slot), (None, 0))
        is_starting = worker and worker.poll() is None and now_ms - started_ms < _MAX_START_MS
        if not is_starting and start_worker(peer):
            _workers_by_slot[peer.folder, slot] = _started_workers[-1][0], now_ms
        return


def find_builtin_task(peer: LocalPeer) -> str:
    """Return the ID of an open task that can run despite a fault, such as a report, or ""."""
    tasks = peer.home[TaskStore].list_by_state(("open",))
    return next(
        (task.id for task in tasks if task.runs_here and task.method in BUILTIN_METHODS), ""
    )


def has_startable_task(peer: LocalPeer) -> bool:
    """Return whether a local worker could start a task now."""
    if not peer.home[TaskStore].has_open_task():
        return False
    return not faults.get_fault(peer) or bool(find_builtin_task(peer))


def list_free_merge_queues(peer: LocalPeer) -> list[str]:
    """Return the ids of the merge queues that have a step to run, and no worker that runs one.

    A task without a repository is a queue of its own, which has the task's id. No step runs
    while the machine has a fault.
    """
    if faults.get_fault(peer):
        return []
    queue_ids = [task.code.queue or task.id for task in list_ready_tasks(peer)]
    return [
        queue_id
        for queue_id in dict.fromkeys([*peer.home[MergeQueueStore].list_changed(), *queue_ids])
        if not lock.is_held(peer.folder, name_merge_lock(queue_id))
    ]


def _is_worker_needed(peer: LocalPeer) -> bool:
    if is_poll_due(peer):
        return True
    if (
        list_free_merge_queues(peer)
        or peer.home[TransferStore].has_pending()
        or is_login_needed(peer)
    ):
        return True
    # The agent of a dead worker may still run, even if its task has been stopped since. The
    # workspace of a finished task takes too long to delete in a tick.
    finished_ids = [
        task.id
        for task in list_tasks_with_workspace(peer)
        if task.is_finished
        and not lock.is_held(peer.folder, name_merge_lock(task.code.queue or task.id))
    ]
    for task_id in (*list_open_attempts(peer), *finished_ids):
        if not lock.is_held(get_task_dir(peer, task_id), ATTEMPT_LOCK):
            return True
    tasks = peer.home[TaskStore]
    now_ms = peer.clock.wall_ms()
    due_ms = tasks.get_next_due_ms(now_ms)
    if (
        due_ms is not None
        and due_ms <= now_ms + MAX_IDLE_WAIT_MS
        and not lock.is_held(peer.folder, WAITING_LOCK)
    ):
        return True
    sync = peer.home[TaskSyncStore]
    if (
        tasks.list_awaiting_dispatch()
        or sync.list_unsent_records()
        or sync.list_unsent_submissions()
        or sync.list_outdated_standbys()
        or any(peer.home.state.list_suffixes(UNREPORTED_WORK))
        or any(peer.home.state.list_suffixes(LATE_REPORT))
    ):
        from peer.coding.tasks.dispatch import assign  # Deferred: ticks load this module.

        if assign.has_dispatchable_task(peer) or assign.has_unsent_messages(peer):
            return True
    # If one of these slots is unlocked, its worker has died.
    occupied_slots = {task.slot or 0 for task in tasks.list_running()}
    if (
        not occupied_slots
        and is_awake_worker_needed(peer)
        and not lock.is_held(peer.folder, WAITING_LOCK)
    ):
        return True
    candidate_slots = list_worker_slots(peer) if has_startable_task(peer) else occupied_slots
    return any(not lock.is_held(peer.folder, slot_lock_name(slot)) for slot in candidate_slots)


def is_awake_worker_needed(peer: LocalPeer) -> bool:
    """Return whether it is worth starting a worker only to keep the machine awake."""
    if not _should_stay_awake(peer) or not is_inhibitor_installed():
        return False
    refused_ms = peer.home.state.get(INHIBITOR_REFUSED_AT)
    return not 0 <= peer.clock.wall_ms() - refused_ms < _RETRY_INTERVAL_MS


def update_inhibitor(peer: LocalPeer, inhibitor: SleepInhibitor) -> bool:
    """Acquire or release a worker's request to stay awake, and return whether it is active."""
    if not _should_stay_awake(peer):
        inhibitor.release()
        return False
    inhibitor.acquire()
    if inhibitor.is_active:
        return True
    if is_awake_worker_needed(peer):  # Otherwise every tick would start a worker to try again.
        with suppress(HomeError), peer.home.transaction(durable=False):
            peer.home.state.put(INHIBITOR_REFUSED_AT, peer.clock.wall_ms())
    return False


def _should_stay_awake(peer: LocalPeer) -> bool:
    return peer.settings[WORK].awake == "yes" and peer.home[TaskStore].has_active_task()
