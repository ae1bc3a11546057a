"""Run a pool worker in a temporary home: check the machine, join, work, hand back and clean up.

Between joining and leaving, the ordinary daemon and its worker processes do everything. This
process only reads the home to see whether the worker is idle or has lost its lease.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress

from peer.coding.pools.pool_worker import (
    COORDINATOR_REMEDY,
    LeaseEndedError,
    check_lease,
    join_pool,
)
from peer.coding.pools.worker import preflight, shutdown
from peer.coding.tasks.hand_back import wait_for_attempts
from peer.coding.tasks.storage.store import TaskStore
from peer.engines.sandbox.account_paths import record_account_paths
from peer.engines.selection.ranking import list_offered_engines
from peer.engines.settings import WORK
from peer.home.clock import SystemClock, SystemEntropy, sleep_ms
from peer.home.config.settings import (
    SETTINGS_FILE,
    ScheduleSettings,
    environment_name,
    load_settings,
)
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.processes.departure import announce_departure
from peer.home.storage.location import diagnose_network_drive
from peer.home.storage.paths import is_git_url, write_private
from peer.membership.pending_join import JoinRefusedError
from peer.platform.temporary import open_temporary_directory
from peer.service.daemon.supervisor import (
    DaemonSpec,
    EventFields,
    Supervisor,
    SupervisorTimeouts,
)
from soma_protocol.errors import HumanNeededError, ShareError, SomaError, TimedOutError
from soma_protocol.records import record

MIN_ADMISSION_WAIT_MS = 120_000
MIN_FIRST_TASK_WAIT_MS = 60_000
_MIN_POLL_INTERVAL_MS = 200
_MAX_POLL_INTERVAL_MS = 5_000
_DAEMON_STOP_MS = 3_000
_ATTEMPT_STOP_MS = 10_000
_WAITING = {
    "waiting": ("the coordinator has not admitted this worker yet", COORDINATOR_REMEDY),
    "full": ("the pool is full", "start fewer workers, or create a larger pool"),
}


@record
class PoolWorkerOptions:
    """The inputs of a pool worker.

    Attributes:
        token: The worker token.
        settings: The text of the worker's settings file.
        private_paths: Absolute paths that tasks must not read, such as the token's file.
        idle_ms: The time without work after which the worker exits, or None to stay.
    """

    token: str
    settings: str = ""
    private_paths: tuple[str, ...] = ()
    idle_ms: int | None = None


class IdleTimer:
    """Decides when a worker has had no work for `idle_ms`, which is never if that is None."""

    def __init__(self, peer: LocalPeer, idle_ms: int | None) -> None:
        self._peer = peer
        self._idle_ms = idle_ms
        # The coordinator assigns nothing until one of its ticks has read the first heartbeat.
        self._deadline_ms = peer.clock.monotonic_ms() + max(idle_ms or 0, MIN_FIRST_TASK_WAIT_MS)

    def restart(self) -> None:
        """Count from now."""
        self._deadline_ms = self._peer.clock.monotonic_ms() + (self._idle_ms or 0)

    def poll(self) -> bool:
        """Return whether the time is over. Any current work restarts the timer."""
        if self._idle_ms is None:
            return False
        if shutdown.has_work(self._peer):
            self.restart()
        return self._peer.clock.monotonic_ms() >= self._deadline_ms


class PoolWorker:
    """A pool worker, which takes over the environment variables of its process.

    `on_event` receives the daemon's events, and `notice` events with a `text` for the user.
    """

    def __init__(
        self, options: PoolWorkerOptions, on_event: Callable[[DaemonSpec, EventFields], None]
    ) -> None:
        self._options = options
        self._on_event = on_event
        self._clock = SystemClock()
        self._supervisor: Supervisor | None = None
        self._stopped_ms: int | None = None

    def stop(self) -> None:
        """Begin the shutdown. This is safe in a signal handler, and may be repeated."""
        if self._stopped_ms is None:
            self._stopped_ms = self._clock.monotonic_ms()
            if self._supervisor is not None:
                self._supervisor.stop()

    def run(self) -> None:
        """Work until stopped or idle. However this ends, the temporary home is deleted.

        Raises:
            UsageError: The token or a setting is malformed.
            HumanNeededError: The machine cannot run tasks, or the token or the lease has ended.
            TimedOutError: The worker was not admitted within its idle time.
            ShareError: The shared folder is unavailable at the start or at the end.
            SomaError: The daemon cannot run.
        """
        with open_temporary_directory("peer-worker-") as home, ExitStack() as cleanup:
            if problem := diagnose_network_drive(home):
                raise HumanNeededError(problem, "set TMPDIR to a directory on a local disk")
            for name in ("PEER_NAME", "PEER_NETWORK"):
                os.environ.pop(name, None)
            os.environ["PEER_HOME"] = home
            folder, identity = join_pool(home, self._options.token, self._clock, SystemEntropy())
            write_private(os.path.join(folder, SETTINGS_FILE), self._options.settings.encode())
            peer = open_peer(folder, identity)
            cleanup.enter_context(closing(peer.home))
            cleanup.callback(shutdown.end_processes, peer)
            spec = DaemonSpec(identity.name, folder, identity.share)
            self._prepare(peer, spec)
            try:
                if self._wait_for_lease(peer, spec):
                    self._supervise(peer, spec)
            except JoinRefusedError, LeaseEndedError:
                with announce_departure(folder):  # The attempts delete their own sandboxes.
                    wait_for_attempts(peer, _ATTEMPT_STOP_MS)
                raise
            except SomaError, OSError:
                with suppress(SomaError):
                    self._leave(spec)
                raise
            self._leave(spec)

    def _notify(self, spec: DaemonSpec, text: str) -> None:
        self._on_event(spec, {"event": "notice", "text": text})

    def _prepare(self, peer: LocalPeer, spec: DaemonSpec) -> None:
        """Check the machine, and adapt the settings to it."""
        record_account_paths(peer, os.environ, self._options.private_paths)
        preflight.check_machine(peer)
        logged_out = preflight.check_engines(peer)
        for name, remedy in logged_out.items():
            self._notify(spec, f"{name} is not logged in; to use it, {remedy}")
        os.environ.update(preflight.exclude_engines(peer, list(logged_out)))
        if peer.settings.schedule.cron == ScheduleSettings().cron:
            # A killed worker keeps its place until it has missed several heartbeats.
            os.environ[environment_name("schedule.cron")] = "5m" if is_git_url(spec.share) else "1m"
        peer.settings = load_settings(spec.folder, os.environ)
        work = peer.settings[WORK]
        engines = ", ".join(list_offered_engines(peer)) or "none"
        self._notify(spec, f"agents: {engines}; slots: {work.slots}; sandbox: {work.sandbox}")

    def _wait_for_lease(self, peer: LocalPeer, spec: DaemonSpec) -> bool:
        """Ask for a lease until it is granted, or return False after a request to stop."""
        started_ms = self._clock.monotonic_ms()
        idle_ms = self._options.idle_ms
        reported = ""
        while self._stopped_ms is None:
            try:
                state = check_lease(peer)
                if state == "admitted":
                    return True
                obstacle: SomaError = TimedOutError(*_WAITING[state])
            except ShareError as error:
                obstacle = error
            waited_ms = self._clock.monotonic_ms() - started_ms
            if idle_ms is not None and waited_ms >= max(idle_ms, MIN_ADMISSION_WAIT_MS):
                raise obstacle
            # A short wait is normal, and needs no remedy.
            text = obstacle.problem if waited_ms < MIN_ADMISSION_WAIT_MS else str(obstacle)
            if text != reported:
                reported = text
                self._notify(spec, f"{reported}; waiting")
            sleep_ms(min(_MIN_POLL_INTERVAL_MS + waited_ms // 10, _MAX_POLL_INTERVAL_MS))
        return False

    def _supervise(self, peer: LocalPeer, spec: DaemonSpec) -> None:
        """Run the daemon until a request to stop, the idle timeout or the end of the lease."""
        timer = IdleTimer(peer, self._options.idle_ms)
        startup_end_ms = self._clock.monotonic_ms() + MIN_FIRST_TASK_WAIT_MS
        has_ticked = False

        def on_event(spec: DaemonSpec, event: EventFields) -> None:
            nonlocal has_ticked
            if event["event"] == "tick":
                # A short task can come and go between two measurements.
                if event["report"]["received"]:
                    timer.restart()
                has_ticked = True
            self._on_event(spec, event)

        def should_stop() -> bool:
            is_starting = not has_ticked and self._clock.monotonic_ms() < startup_end_ms
            if self._stopped_ms is None and not is_starting:
                check_lease(peer)
                if timer.poll():
                    self._notify(spec, "idle; leaving the pool")
                    self.stop()
            return self._stopped_ms is not None

        timeouts = SupervisorTimeouts(stop_ms=_DAEMON_STOP_MS)
        self._supervisor = Supervisor([spec], on_event, self._clock, timeouts=timeouts)
        self._supervisor.run(should_stop)
        for task in peer.home[TaskStore].list_foreign(peer.address):
            if task.runs_here:
                self._notify(spec, f"stopping; handing back task {task.id[:8]}")
        if self._stopped_ms is None:
            is_outdated = self._supervisor.outdated
            cause = "the installation has changed" if is_outdated else "the service did not start"
            raise SomaError(cause, "start a new worker")

    def _leave(self, spec: DaemonSpec) -> None:
        stopped_ms = self._stopped_ms or self._clock.monotonic_ms()
        if shutdown.hand_back_and_leave(spec.folder, stopped_ms):
            self._notify(spec, "left the pool")
        else:
            self._notify(spec, "left without the coordinator's receipt; tasks may run again")
