"""Start, watch and stop a home's service, which is `peer run --service` in the background.

The service exits when no peer wants it (`peer.home.marks`). It holds a lock in the home, and
touches its status file. The job restarts a service that does not, and ticks the peers for which it
reports no success.

Signals go to the service's process alone, so workers survive a restart.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from contextlib import suppress
from typing import Literal, NamedTuple

from peer.engines.environment import start_user_process
from peer.home import lock
from peer.home.clock import SystemClock, sleep_ms
from peer.home.marks import ENABLED, NEEDED, REQUESTED, SCHEDULED, has_mark, is_served, set_mark
from peer.home.storage.paths import get_home_root
from peer.home.version import PEER_COMMAND
from peer.platform.processes import INTERRUPT, KILL, read_command_line, signal_process
from soma_protocol.errors import SomaError

STATUS_FILE = "service.status"  # In the home.
LOG_FILE = "schedule.log"  # In the home.
SERVICE_OPTION = "--service"
MAX_SILENCE_MS = 30_000
START_TIMEOUT_MS = 60_000
_REQUEST_LIFETIME_MS = 15_000
_WAKE_UP_GRACE_MS = 15_000  # After the machine has slept, a healthy service has been silent too.
_STOP_TIMEOUT_MS = 15_000
_POLL_INTERVAL_MS = 100

ServiceState = Literal["stopped", "starting", "syncing", "failing", "hung"]


class ServiceStatus(NamedTuple):
    """The state of the service for one peer, its process id, and the peer's last error."""

    state: ServiceState
    pid: int = 0
    error: str = ""


def should_service_run(folder: str) -> bool:
    """Return whether the peer in a directory wants the service."""
    is_requested = _get_age_ms(os.path.join(folder, REQUESTED)) < _REQUEST_LIFETIME_MS
    return is_requested or has_mark(folder, ENABLED) or has_mark(folder, NEEDED)


def disable_service(folder: str) -> None:
    """Keep the job and the service from running the peer in a directory, and wait for that."""
    for name in (SCHEDULED, ENABLED, NEEDED, REQUESTED):
        set_mark(folder, name, is_set=False)
    if is_served(folder) and stop_service(get_home_root(folder)):
        start_service(get_home_root(folder))


def read_service_status(folder: str) -> ServiceStatus:
    """Return the current state of the service for the peer in a directory."""
    home = get_home_root(folder)
    pid, peers = _read_status_file(home)
    state, error = peers.get(os.path.basename(folder), ("starting", ""))
    if not is_served(folder):
        return ServiceStatus("stopped", error=error)
    return ServiceStatus("hung", pid) if _is_hung(home) else ServiceStatus(state, pid, error)


def request_service(folder: str) -> None:
    """Have the service run the peer in a directory for the next seconds, without waiting for it."""
    set_mark(folder, REQUESTED)
    home = get_home_root(folder)
    # A service that cannot start, such as with invalid settings, is not retried at once.
    if not is_served(folder) and not (
        read_service_status(folder).error
        and _get_age_ms(os.path.join(home, STATUS_FILE)) < MAX_SILENCE_MS
    ):
        start_service(home)


def start_service(home: str) -> None:
    """Start a home's service, unless it runs already or no peer wants it.

    Raises:
        SomaError: The process cannot be started.
    """
    home = os.path.abspath(home)
    names = os.listdir(peers) if os.path.isdir(peers := os.path.join(home, "peers")) else []
    is_wanted = any(should_service_run(os.path.join(peers, name)) for name in names)
    if not is_wanted or lock.is_held(home, lock.SERVICE_LOCK):
        return
    try:
        with suppress(FileNotFoundError):
            os.unlink(os.path.join(home, STATUS_FILE))
        start_user_process(home, [*PEER_COMMAND, "run", SERVICE_OPTION, "--home", home], home)
    except OSError as error:
        raise SomaError(
            f"the service cannot start ({error.strerror})", "run `peer doctor --fix`"
        ) from error


def revive_service(home: str) -> None:
    """Start a home's service if it has exited or hangs, or raise `SomaError`."""
    if not wait_until(lambda: not _is_hung(home), _WAKE_UP_GRACE_MS):
        stop_service(home)
    start_service(home)


def wait_for_service(folder: str, timeout_ms: int = START_TIMEOUT_MS) -> ServiceStatus:
    """Wait for the service's first tick of the peer in a directory, and return its status."""

    def has_reported() -> bool:
        status = read_service_status(folder)
        return bool(status.error) or status.state not in ("stopped", "starting")

    wait_until(has_reported, timeout_ms)
    return read_service_status(folder)


def stop_service(home: str) -> bool:
    """End a home's background service, and return False if `peer run` is open in its place.

    Raises:
        SomaError: The service does not exit.
    """

    def is_stopped() -> bool:
        return not lock.is_held(home, lock.SERVICE_LOCK)

    wait_until(lambda: is_stopped() or bool(_read_status_file(home)[0]), _STOP_TIMEOUT_MS)
    for signal_number in (INTERRUPT, KILL):  # SIGTERM would hand its work to other machines.
        pid = _read_status_file(home)[0]
        # In a container, the recorded PID may belong to another process.
        if is_stopped() or not pid or SERVICE_OPTION not in read_command_line(pid):
            return is_stopped()
        signal_process(pid, KILL if _is_hung(home) else signal_number)
        if wait_until(is_stopped, _STOP_TIMEOUT_MS):
            return True
    raise SomaError("the service does not stop", "end its `peer run` process, and try again")


def wait_until(condition: Callable[[], bool], timeout_ms: int) -> bool:
    """Poll a condition, and return whether it became true in time."""
    for _ in range(timeout_ms // _POLL_INTERVAL_MS):
        if condition():
            return True
        sleep_ms(_POLL_INTERVAL_MS)
    return condition()


def _read_status_file(home: str) -> tuple[int, dict[str, tuple[ServiceState, str]]]:
    """Return the service's process id, and each peer's state and error by directory name."""
    try:
        with open(os.path.join(home, STATUS_FILE), "rb") as file:
            pid, peers = json.load(file)
    except OSError, ValueError, TypeError:
        return 0, {}
    return pid, peers


def _is_hung(home: str) -> bool:
    path = os.path.join(home, STATUS_FILE)
    is_silent = os.path.exists(path) and _get_age_ms(path) > MAX_SILENCE_MS
    return is_silent and lock.is_held(home, lock.SERVICE_LOCK)


def _get_age_ms(path: str) -> float:
    try:
        return abs(SystemClock().wall_ms() - os.stat(path).st_mtime_ns // 1_000_000)
    except OSError:
        return float("inf")
