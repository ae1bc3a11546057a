"""End a pool worker within the 30 seconds that Slurm and Kubernetes allow by default.

Its home is about to be deleted, so it cannot send anything again. It therefore waits for the
coordinator's receipt before it gives up its lease.
"""

from __future__ import annotations

import threading
from concurrent.futures import Future
from contextlib import closing, suppress

from peer.coding.pools.pool_worker import leave_pool
from peer.coding.tasks.hand_back import hand_back_work
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.worker.orphans import clean_up_attempts
from peer.home.clock import SystemClock, sleep_ms
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.processes.departure import announce_departure
from peer.home.storage.paths import get_home_root, read_identity
from peer.platform.processes import (
    KILL,
    find_processes_by_variable,
    is_process_running,
    signal_process,
)
from peer.service.scheduling.service import wait_until
from peer.service.tick.phases import run_tick
from soma_protocol.errors import ShareUnavailableError, SomaError

# These three count from the request to stop.
_SAVE_DEADLINE_MS = 15_000
_RECEIPT_DEADLINE_MS = 20_000
_LEAVE_DEADLINE_MS = 25_000
_RECEIPT_POLL_INTERVAL_MS = 500
_KILL_TIMEOUT_MS = 2_000


def has_work(peer: LocalPeer) -> bool:
    """Return whether a worker has an attempt, or a message that the coordinator may still lack."""
    return bool(
        peer.home[TaskStore].count_local_active() or peer.home.sent.list_pending_audiences()
    )


def hand_back_and_leave(folder: str, stopped_ms: int) -> bool:
    """Return a worker's tasks and lease, and tell whether the coordinator has all its messages.

    Args:
        folder: The directory of a worker whose daemon has exited.
        stopped_ms: The monotonic time of the request to stop.

    Raises:
        ShareError: The shared folder is unavailable, or does not respond in time.
    """
    outcome: Future[bool] = Future()

    def run() -> None:
        try:
            peer = open_peer(folder, read_identity(folder))
            with closing(peer.home):
                is_confirmed = _hand_back(peer, folder, stopped_ms)
                leave_pool(peer)
        except (SomaError, OSError) as error:
            outcome.set_exception(error)
        else:
            outcome.set_result(is_confirmed)

    # A drive that hangs must not keep the process from deleting its home.
    threading.Thread(target=run, daemon=True).start()
    try:
        remaining_ms = stopped_ms + _LEAVE_DEADLINE_MS - SystemClock().monotonic_ms()
        return outcome.result(remaining_ms / 1000)
    except TimeoutError as error:
        raise ShareUnavailableError(
            "the worker could not leave its pool in time, so its tasks will run again",
            "check the connection to the shared folder",
        ) from error


def _hand_back(peer: LocalPeer, folder: str, stopped_ms: int) -> bool:
    """Retry until the deadline, because an outage such as a NATS election lasts only seconds."""
    while True:
        with suppress(ShareUnavailableError):
            hand_back_work(peer, stopped_ms + _SAVE_DEADLINE_MS - peer.clock.monotonic_ms())
        if not has_work(peer):
            return True
        if peer.clock.monotonic_ms() >= stopped_ms + _RECEIPT_DEADLINE_MS:
            return False
        with announce_departure(folder), suppress(ShareUnavailableError):
            sleep_ms(_RECEIPT_POLL_INTERVAL_MS)
            run_tick(peer, tick_linked=None)


def end_processes(peer: LocalPeer) -> None:
    """Kill all other processes of a worker's home, and delete the files of their sandboxes."""
    assert peer.folder is not None
    home = get_home_root(peer.folder)
    killed: set[int] = set()

    def kill_remaining() -> bool:
        for pid in find_processes_by_variable("PEER_HOME", home):
            signal_process(pid, KILL)
            killed.add(pid)
        return not any(map(is_process_running, killed))

    wait_until(kill_remaining, _KILL_TIMEOUT_MS)
    with suppress(SomaError):
        clean_up_attempts(peer)
