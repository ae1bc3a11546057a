"""Get a task to a worker that has the secrets of its account, which are never stored.

A worker that a scheduler or another shell started postpones such a task. The worker that the
submitting shell starts therefore stays until the task has begun, and takes it back.
"""

from __future__ import annotations

import hashlib
import json

from peer.coding.tasks.lifecycle.methods import uses_agent
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.slots import list_worker_slots
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.worker_files import slot_lock_name
from peer.engines.environment import list_own_secrets, load_account
from peer.home import lock
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer

_START_MS = 60_000  # A worker that has claimed a task starts or postpones it within this time.
_POLL_INTERVAL_MS = 500
_MAX_EXAMINED_TASKS = 20  # The newest ones. Every submission looks, so a long queue must not count.


def is_login_needed(peer: LocalPeer) -> bool:
    """Return whether a task may need this process's secrets, and no worker with them is waiting."""
    return bool(_list_dependent_tasks(peer)) and not lock.is_held(peer.folder, _name_lock(peer))


def wait_with_login(peer: LocalPeer) -> bool:
    """Wait briefly for the tasks that may need this process's secrets, and reopen postponed ones.

    Returns:
        False if there is no such task, or another worker with the same secrets is waiting.
    """
    if not _list_dependent_tasks(peer):
        return False
    with lock.try_acquire(peer.folder, _name_lock(peer)) as is_locked:
        if not is_locked:
            return False
        sleep_ms(_POLL_INTERVAL_MS)
    if not all(lock.is_held(peer.folder, slot_lock_name(slot)) for slot in list_worker_slots(peer)):
        with peer.home.transaction():
            for task in _list_dependent_tasks(peer):
                if task.state == "waiting":
                    peer.home[TaskStore].update(task.row_id, not_before_ms=0, reason="")
            peer.home[TaskStore].promote_due(peer.clock.wall_ms())
    return True


def _list_dependent_tasks(peer: LocalPeer) -> list[Task]:
    """Return the local tasks that are about to start and whose secrets this process has."""
    store = peer.home[TaskStore]
    tasks = store.list_by_state(("open", "running"), limit=_MAX_EXAMINED_TASKS)
    tasks += map(store.get_by_row_id, store.list_postponed("login_missing"))
    pending = [task for task in tasks if task.runs_here and _is_about_to_start(peer, task)]
    secrets = list_own_secrets(peer).items() if pending else {}.items()
    return [
        task
        for task in (pending if secrets else ())
        if (needed := load_account(peer, task.origin.account).secrets) and needed.items() <= secrets
    ]


def _is_about_to_start(peer: LocalPeer, task: Task) -> bool:
    if not uses_agent(peer, task.method) or task.result is not None:
        return False
    if task.state != "running":
        return True
    runs = peer.home[TaskStore].list_runs(task)
    has_started = any(run.attempt == task.attempt for run in runs)
    return not has_started and peer.clock.wall_ms() - task.since_ms < _START_MS


def _name_lock(peer: LocalPeer) -> str:
    secrets = json.dumps(list_own_secrets(peer), sort_keys=True)
    return f"login-{hashlib.sha256(secrets.encode()).hexdigest()[:8]}.lock"
