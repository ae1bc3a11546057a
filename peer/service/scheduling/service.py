"""Start, watch and stop a peer's service, which is `peer run --service` in the background.

The service is enabled while `service.json` exists in the peer's directory, and exits when that file
disappears. systemd and launchd run it as a job of its own; elsewhere it is a detached process.
The running service holds a lock and touches its status file. Each scheduled tick restarts a service
that does not, and syncs in its place unless the service reports that its own ticks succeed.

A peer from `peer init` or `peer join` has `service-on-demand.json` instead. Its service runs only
while the file `service.needed` exists, which is while other peers depend on it (see `demand`).

Signals go to the service's process alone, so workers survive a restart.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Literal, NamedTuple

from peer.kernel.base import lock
from peer.kernel.base.caller import AGENT_MARKERS
from peer.kernel.base.clock import SystemClock, sleep_ms
from peer.kernel.extension_points import list_hooks
from peer.kernel.platform.process_trees import start_background_process
from peer.kernel.platform.processes import INTERRUPT, KILL, read_command_line, signal_process
from peer.kernel.storage.paths import write_private
from peer.service.hooks import ServiceHooks
from peer.service.scheduling.host import Host
from peer.service.scheduling.plan import SERVICE_OPTION
from soma_protocol.errors import SomaError

CONFIG_FILE = "service.json"
ON_DEMAND_FILE = "service-on-demand.json"
_NEEDED_FILE = "service.needed"
STATUS_FILE = "service.status"
MAX_SILENCE_MS = 30_000
START_TIMEOUT_MS = 60_000
_WAKE_UP_GRACE_MS = 15_000  # After the machine has slept, a healthy service has been silent too.
_STOP_TIMEOUT_MS = 15_000
_POLL_INTERVAL_MS = 100
# These locate git, node and srt. Workers restore the rest of the user's environment themselves.
_LOCATION_VARIABLES = ("PATH", "XDG_DATA_HOME", "XDG_CONFIG_HOME")
_SESSION_VARIABLES = ("PEER_NAME", "PEER_NETWORK", "PEER_PROGRAM", "TERM", "TMUX", "SHLVL")

ServiceState = Literal["stopped", "starting", "syncing", "standby", "failing", "hung"]


class ServiceConfig(NamedTuple):
    """The way to start a peer's service.

    Attributes:
        command: The service's command line.
        manager_command: The command that makes systemd or launchd start it, or else empty.
        environment: The variables that the service sets, because schedulers lack them.
    """

    command: list[str]
    manager_command: list[str]
    environment: dict[str, str]


class ServiceStatus(NamedTuple):
    """The state of a service. It is on `standby` while the user's own `peer run` is active."""

    state: ServiceState
    pid: int = 0
    error: str = ""


def is_service_enabled(folder: str) -> bool:
    """Return whether the peer in a directory should have a running service."""
    return os.path.exists(os.path.join(folder, CONFIG_FILE))


def is_service_on_demand(folder: str) -> bool:
    """Return whether the peer in a directory may start a service that is not enabled."""
    return os.path.exists(os.path.join(folder, ON_DEMAND_FILE)) and not is_service_enabled(folder)


def should_service_run(folder: str) -> bool:
    """Return whether the service of the peer in a directory is enabled, or needed for now."""
    if is_service_on_demand(folder):
        return os.path.exists(os.path.join(folder, _NEEDED_FILE))
    return is_service_enabled(folder)


def allow_service_on_demand(folder: str, command: list[str]) -> None:
    """Let the peer in a directory run its service's command line whenever it is needed."""
    config = ServiceConfig(command, [], _select_location_variables())
    write_private(os.path.join(folder, ON_DEMAND_FILE), json.dumps(config._asdict()).encode())


def set_service_demand(folder: str, *, is_needed: bool) -> None:
    """Start the on-demand service of the peer in a directory, or let it exit."""
    path = os.path.join(folder, _NEEDED_FILE)
    with suppress(OSError, SomaError):  # Scheduled ticks stand in for the service.
        if not is_needed:
            os.unlink(path)
        elif not lock.is_held(folder, lock.DAEMON_LOCK) or lock.is_held(folder, lock.SERVICE_LOCK):
            Path(path).touch(0o600)
            if not lock.is_held(folder, lock.SERVICE_LOCK):
                revive_service(folder)


def _select_location_variables() -> dict[str, str]:
    return {name: os.environ[name] for name in _LOCATION_VARIABLES if name in os.environ}


def load_service_config(folder: str) -> ServiceConfig | None:
    """Return the configuration in a peer's directory, or None if it is missing or damaged."""
    name = CONFIG_FILE if is_service_enabled(folder) else ON_DEMAND_FILE
    try:
        with open(os.path.join(folder, name), "rb") as file:
            return ServiceConfig(**json.load(file))
    except (OSError, ValueError, TypeError):
        return None


def enable_service(folder: str, command: list[str], manager_command: list[str]) -> None:
    """Save a peer's `ServiceConfig`, and stop a service that runs with another one."""
    previous = load_service_config(folder)
    config = ServiceConfig(command, manager_command, _select_location_variables())
    if config != previous or not is_service_enabled(folder):
        stop_service(folder)
        write_private(os.path.join(folder, CONFIG_FILE), json.dumps(config._asdict()).encode())


def disable_service(folder: str) -> None:
    """Stop the service of the peer in a directory, and keep ticks from restarting it."""
    for name in (ON_DEMAND_FILE, CONFIG_FILE):
        with suppress(FileNotFoundError):
            os.unlink(os.path.join(folder, name))
    stop_service(folder)


def read_service_status(folder: str) -> ServiceStatus:
    """Return the current state of the service of the peer in a directory."""
    is_running = lock.is_held(folder, lock.SERVICE_LOCK)
    try:
        with open(os.path.join(folder, STATUS_FILE), "rb") as file:
            status = ServiceStatus(*json.load(file))
            touched_ms = os.fstat(file.fileno()).st_mtime_ns // 1_000_000
    except (OSError, ValueError, TypeError):
        return ServiceStatus("starting" if is_running else "stopped")
    if not is_running:
        return ServiceStatus("stopped", error=status.error)
    if abs(SystemClock().wall_ms() - touched_ms) > MAX_SILENCE_MS:
        return ServiceStatus("hung", status.pid)
    return status


def revive_service(folder: str) -> None:
    """Start the enabled service of the peer in a directory if it has exited or hangs.

    An agent's command starts nothing, because the service would inherit its environment.

    Raises:
        SomaError: The service cannot be stopped or started.
    """
    config = load_service_config(folder)
    if config is None or not should_service_run(folder) or any(map(os.environ.get, AGENT_MARKERS)):
        return
    if not wait_until(lambda: read_service_status(folder).state != "hung", _WAKE_UP_GRACE_MS):
        stop_service(folder)
    if lock.is_held(folder, lock.SERVICE_LOCK):
        return
    with suppress(OSError):
        os.unlink(os.path.join(folder, STATUS_FILE))
    if config.manager_command and not Host(os.environ).run_tool(config.manager_command).exit_code:
        return
    try:
        start_background_process(config.command, folder, _build_environment())
    except OSError as error:
        raise SomaError(
            f"the service cannot start ({error.strerror})", "run `peer doctor --fix`"
        ) from error


def wait_for_service(folder: str, timeout_ms: int = START_TIMEOUT_MS) -> ServiceStatus:
    """Wait for the first tick of a peer's service, and return its status."""

    def has_reported() -> bool:
        status = read_service_status(folder)
        return bool(status.error) or status.state not in ("stopped", "starting")

    wait_until(has_reported, timeout_ms)
    return read_service_status(folder)


def stop_service(folder: str) -> None:
    """End the service of the peer in a directory, or raise `SomaError` if it does not exit."""
    for signal_number in (INTERRUPT, KILL):  # SIGTERM would hand its work to other machines.
        status = read_service_status(folder)
        # In a container, the recorded PID may belong to another process.
        if status.pid and SERVICE_OPTION in read_command_line(status.pid):
            signal_process(status.pid, KILL if status.state == "hung" else signal_number)
        if wait_until(lambda: not lock.is_held(folder, lock.SERVICE_LOCK), _STOP_TIMEOUT_MS):
            return
    raise SomaError("the service does not stop", "end its `peer run` process, and try again")


def wait_until(condition: Callable[[], bool], timeout_ms: int) -> bool:
    """Poll a condition, and return whether it became true in time."""
    for _ in range(timeout_ms // _POLL_INTERVAL_MS):
        if condition():
            return True
        sleep_ms(_POLL_INTERVAL_MS)
    return condition()


def _build_environment() -> dict[str, str]:
    """Return this process's environment without its ties to a terminal or an agent's session."""
    names = set(_SESSION_VARIABLES)
    for hooks in list_hooks(ServiceHooks):
        names.update(hooks.list_session_variables())
    return {name: value for name, value in os.environ.items() if name not in names}
