"""The service's process: a supervisor that reports to its watchdog and yields to `peer run`.

`peer.service.scheduling.service` starts and watches it.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress

from peer.kernel.base import lock
from peer.kernel.base.clock import SystemClock, sleep_ms
from peer.kernel.storage.paths import write_private
from peer.service.daemon.supervisor import DaemonSpec, EventFields, Supervisor
from peer.service.daemon.upgrade import is_installation_replaced, restart_after_upgrade
from peer.service.scheduling.service import (
    STATUS_FILE,
    ServiceState,
    ServiceStatus,
    load_service_config,
    should_service_run,
)
from soma_protocol.errors import HomeError

_STANDBY_POLL_MS = 1_000
_LOCK_ATTEMPTS = 5  # Other commands hold the lock briefly to test it.
_LOCK_RETRY_MS = 30


class Service:
    """The resident process of one peer."""

    def __init__(self, spec: DaemonSpec) -> None:
        self._spec = spec
        self._status = ServiceStatus("stopped")
        self._is_saved = False
        self._is_stopping = False
        self._supervisor: Supervisor | None = None

    def stop(self) -> None:
        """End the service after the current item. This is safe in a signal handler."""
        self._is_stopping = True
        if self._supervisor is not None:
            self._supervisor.stop()

    def run(self) -> int:
        """Run until the service is stopped or disabled, and return the exit code.

        It is 0 at once if another process is the service. An upgrade replaces this process.
        """
        config = load_service_config(self._spec.folder)
        if config is None:
            return 0
        os.environ.update(config.environment)
        exit_code = 0
        for _ in range(_LOCK_ATTEMPTS):
            with lock.try_acquire(self._spec.folder, lock.SERVICE_LOCK) as acquired:
                if acquired:
                    exit_code = self._serve()
                    break
            sleep_ms(_LOCK_RETRY_MS)
        if is_installation_replaced():
            restart_after_upgrade(self._should_exit)
        return exit_code

    def _serve(self) -> int:
        self._report("starting")
        while not (self._should_exit() or is_installation_replaced()):
            if not self._should_yield():
                with lock.try_acquire(self._spec.folder, lock.DAEMON_LOCK) as acquired:
                    if acquired and (exit_code := self._supervise()):
                        self._report("failing", self._status.error or f"exit code {exit_code}")
                        return exit_code
            if not self._should_exit():
                self._report("standby")
                sleep_ms(_STANDBY_POLL_MS)
        return 0

    def _supervise(self) -> int:
        self._supervisor = Supervisor([self._spec], self._handle_event, SystemClock())
        return self._supervisor.run(self._should_yield)

    def _should_exit(self) -> bool:
        return self._is_stopping or not should_service_run(self._spec.folder)

    def _should_yield(self) -> bool:
        """Return whether the daemon must stop. Each call is also a keepalive for the watchdog."""
        self._report(self._status.state, self._status.error)
        return self._should_exit() or lock.is_held(self._spec.folder, lock.TAKEOVER_LOCK)

    def _handle_event(self, spec: DaemonSpec, event: EventFields) -> None:
        if event["event"] == "tick":
            self._report("syncing")
        elif event["event"] in ("outage", "failure", "frozen", "silent", "stuck", "ended"):
            self._report("failing", event.get("error", "its daemon is being restarted"))

    def _report(self, state: ServiceState, error: str = "") -> None:
        status = ServiceStatus(state, os.getpid(), error)
        is_unchanged = self._is_saved and status == self._status
        self._status = status
        self._is_saved = False
        path = os.path.join(self._spec.folder, STATUS_FILE)
        with suppress(OSError, HomeError):  # The next keepalive tries again.
            if is_unchanged:
                os.utime(path)
            else:
                write_private(path, json.dumps(status).encode())
            self._is_saved = True
