"""The service: the one resident process of a home, which supervises a daemon for each peer.

In a terminal it runs every peer, and takes over from the background. In the background it runs the
peers that want it, and exits with the last one; `peer.service.scheduling.service` watches it.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Sequence
from contextlib import suppress

from peer.channels.stoppage import GRACE_S, read_stamp, report_stoppage
from peer.home import lock
from peer.home.agent_facts import find_host_folder
from peer.home.clock import SystemClock
from peer.home.lock import hold_lock
from peer.home.storage.paths import Identity, list_identities, write_private
from peer.service.daemon.supervisor import DaemonSpec, EventFields, Supervisor, run_hand_back
from peer.service.daemon.upgrade import is_installation_replaced, restart_after_upgrade
from peer.service.scheduling import service
from soma_protocol.errors import HomeError, SomaError

_FAILURE_EVENTS = ("outage", "failure", "frozen", "silent", "stalled", "stuck", "ended")


class Service:
    """The resident process of a home."""

    def __init__(
        self,
        home: str,
        on_event: Callable[[DaemonSpec, EventFields], None] | None = None,
        selected: Sequence[tuple[str, Identity]] = (),
    ) -> None:
        """Create the service without starting it.

        Args:
            home: The home.
            on_event: Receives the daemons' events in a terminal. None runs in the background.
            selected: The directories and identities of peers whose shared folder the user has
                named, which may be mounted elsewhere for this run.
        """
        self._home = home
        self._on_event = on_event
        self._shares = {folder: identity.share for folder, identity in selected}
        self._specs: list[DaemonSpec] = []
        self._states: dict[str, tuple[service.ServiceState, str]] = {}  # By directory name.
        self._stoppages: dict[str, tuple[int, str]] = {}  # The stamp and the error, by directory.
        self._saved_status = b""
        self._is_stopping = False
        self._hands_back = False
        self._supervisor: Supervisor | None = None

    def stop(self, *, hand_back: bool = False) -> None:
        """End the service after the current item. This is safe in a signal handler.

        Args:
            hand_back: Whether to pass unfinished work to other machines, unless this is repeated.
        """
        self._hands_back = hand_back and not self._is_stopping
        self._is_stopping = True
        if self._supervisor is not None:
            self._supervisor.stop()

    def run(self) -> int:
        """Run until stopped or not wanted, and return the exit code. An upgrade restarts it.

        Raises:
            SomaError: This runs in a terminal, and so does another service of the home.
        """
        exit_code = 0
        # The peers are listed again after the lock is released, so no request is missed.
        while not (exit_code or self._is_over()) and self._list_specs():
            with hold_lock(self._home, lock.SERVICE_LOCK) as acquired:
                if acquired:
                    exit_code = self._serve()
                elif self._on_event is None:
                    return 0
                elif not service.stop_service(self._home):
                    raise SomaError("another `peer run` is open for this home", "stop it first")
        if is_installation_replaced() and not self._is_stopping:
            if self._on_event is not None:
                text = "the installation has changed; restarting when the upgrade is complete"
                self._on_event(self._specs[0], {"event": "notice", "text": text})
            restart_after_upgrade(lambda: self._is_stopping)
        elif self._on_event is not None and self._is_stopping and not self._hands_back:
            service.start_service(self._home)  # The background takes over again.
        return exit_code

    def _serve(self) -> int:
        """Supervise the peers, and start again whenever their list changes."""
        exit_code = 0
        while not (exit_code or self._is_over()) and (specs := self._list_specs()):
            self._specs = specs
            self._states = {}
            self._save_status()
            self._supervisor = Supervisor(specs, self._handle_event, SystemClock())
            exit_code = self._supervisor.run(self._should_restart)
        if self._hands_back:
            run_hand_back(self._specs)
        return exit_code

    def _is_over(self) -> bool:
        return self._is_stopping or is_installation_replaced()

    def _list_specs(self) -> list[DaemonSpec]:
        """Return the peers to run. The daemon of an agent's host ticks that agent."""
        return [
            DaemonSpec(
                identity.name, os.path.abspath(folder), self._shares.get(folder, identity.share)
            )
            for folder, identity in list_identities(self._home, "peers", errors=[])
            if service.should_service_run(folder)
            or (self._on_event and not find_host_folder(folder))
        ]

    def _should_restart(self) -> bool:
        """Return whether the daemons must stop. Each call is also a keepalive for the job."""
        self._save_status()
        self._report_stoppages()
        folders = [spec.folder for spec in self._specs]
        return self._is_over() or [spec.folder for spec in self._list_specs()] != folders

    def _handle_event(self, spec: DaemonSpec, event: EventFields) -> None:
        name = os.path.basename(spec.folder)
        if event["event"] == "tick":
            self._states[name] = ("syncing", "")
            self._stoppages.pop(spec.folder, None)
        elif event["event"] in _FAILURE_EVENTS:
            error = event.get("error", "its sync process has crashed or hangs, and is restarted")
            self._states[name] = ("failing", error)
            self._stoppages[spec.folder] = (read_stamp(spec.folder), error)
            self._report_stoppages()
        self._save_status()
        if self._on_event is not None:
            self._on_event(spec, event)

    def _report_stoppages(self) -> None:
        """Keep an alarm running for each failing peer, unless the job has ticked it since."""
        for spec in self._specs:
            stamp, error = self._stoppages.get(spec.folder, (None, ""))
            if error and stamp == read_stamp(spec.folder):
                report_stoppage(spec.folder, error, grace_s=GRACE_S)

    def _save_status(self) -> None:
        status = json.dumps([os.getpid(), self._states]).encode()
        previous, self._saved_status = self._saved_status, b""
        path = os.path.join(self._home, service.STATUS_FILE)
        with suppress(OSError, HomeError):  # The next keepalive tries again.
            if status == previous:
                os.utime(path)
            else:
                write_private(path, status)
            self._saved_status = status
