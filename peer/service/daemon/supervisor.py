"""Start one daemon for each of the service's peers, and restart it.

The supervisor never touches a shared folder or opens a home, so it cannot hang, and it imports
nothing slow. It kills a daemon that stops sending keepalives, and starts a replacement only after
the process has exited. The restart backoff grows from one second to five minutes. Only changes of
state are reported, not every retry.
"""

from __future__ import annotations

import json
import subprocess
import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from queue import Empty, SimpleQueue
from typing import Any, NamedTuple

from peer.home import lock
from peer.home.clock import Clock
from peer.home.lock import hold_lock
from peer.home.processes.departure import DEPARTURE_TIMEOUT_S
from peer.home.storage.reserve import make_room
from peer.home.version import PACKAGE_ROOT, python_command
from peer.platform.process_trees import (
    get_process_group_options,
)
from peer.service.daemon.upgrade import is_installation_replaced
from soma_protocol.errors import SomaError

EXIT_RESTART = 75  # Exit code with which a daemon requests an immediate restart.
MIN_RESTART_BACKOFF_MS = 1_000
MAX_RESTART_BACKOFF_MS = 300_000
FAULT_RETRY_MS = 10_000  # Without backoff, so that work resumes soon after the repair.
STABLE_UPTIME_MS = 60_000  # After this uptime, an exit resets the restart backoff.
KILL_TIMEOUT_MS = 10_000
_POLL_INTERVAL_MS = 5_000
_EXIT_POLL_INTERVAL_MS = 100

EventFields = dict[str, Any]


class DaemonSpec(NamedTuple):
    """An identity to run a daemon for: its name, its directory and its shared folder."""

    name: str
    folder: str
    share: str


def run_hand_back(specs: Sequence[DaemonSpec]) -> None:
    """Hand back the work of identities whose daemons a shutdown has stopped."""
    for spec in specs:
        with suppress(OSError, subprocess.TimeoutExpired):
            command = [*python_command("peer.service.daemon.hand_back"), spec.folder]
            subprocess.run(command, cwd=spec.folder, timeout=DEPARTURE_TIMEOUT_S, check=False)


@dataclass
class SupervisorTimeouts:
    """The supervisor's timeouts for killing a daemon.

    Attributes:
        keepalive_ms: The maximum time without any output from the daemon.
        stop_ms: The maximum time between a stop request and the daemon's exit.
    """

    keepalive_ms: int = 60_000
    stop_ms: int = 10_000


@dataclass
class _DaemonState:
    """The supervisor's state for one daemon.

    Attributes:
        start_at_ms: The monotonic time at which to start it, if no process is running.
        silent_ms: The time since its last output. It is summed over loop iterations, so that a
            suspended machine does not count.
        was_ready: It has started successfully once, so later failures are worth a restart.
        kill_reason: The reason why the last process was killed, for the next one to record.
        exit_code: The final exit code. Once it is set, the daemon is not restarted.
        reported: The events that were reported since the last tick.
    """

    spec: DaemonSpec
    process: subprocess.Popen[bytes] | None = None
    start_at_ms: int = 0
    started_ms: int = 0
    silent_ms: int = 0
    killed_ms: int | None = None
    backoff_ms: int = MIN_RESTART_BACKOFF_MS
    was_ready: bool = False
    kill_reason: str | None = None
    exit_code: int | None = None
    reported: dict[str, object] = field(default_factory=dict)


PipeEvent = tuple[_DaemonState | None, int, bytes | None]
DAEMON_COMMAND = python_command("peer.service.daemon")


class Supervisor:
    """Process supervisor that keeps one daemon per identity running until it is stopped.

    Daemon events are passed to `on_event(spec, fields)`.
    """

    def __init__(
        self,
        specs: Sequence[DaemonSpec],
        on_event: Callable[[DaemonSpec, EventFields], None],
        clock: Clock,
        *,
        timeouts: SupervisorTimeouts | None = None,
    ) -> None:
        self._daemons = [_DaemonState(spec) for spec in specs]
        self._on_event = on_event
        self._clock = clock
        self._timeouts = timeouts or SupervisorTimeouts()
        self._events: SimpleQueue[PipeEvent] = SimpleQueue()
        self._stop_requests = 0
        self.outdated = False  # Set if the supervisor stopped because of an upgrade.
        self._stop_sent_ms: int | None = None

    def stop(self) -> None:
        """Stop the daemons after their current items, or kill them if called a second time.

        This is safe in a signal handler.
        """
        self._stop_requests += 0 if self.outdated else 1
        self.outdated = False
        self._events.put((None, 0, None))

    def run(self, should_stop: Callable[[], bool] = lambda: False) -> int:
        """Supervise the daemons until `stop` is called or all have exited permanently.

        Args:
            should_stop: Polled at least every five seconds. True has the effect of `stop`.

        Returns:
            0 after a stop request, and otherwise the highest exit code of the daemons.
        """
        try:
            with ExitStack() as locks:
                for spec in (daemon.spec for daemon in self._daemons):
                    if not locks.enter_context(hold_lock(spec.folder, lock.DAEMON_LOCK)):
                        raise SomaError(f"another `peer run` has {spec.name}", "stop it first")
                self._supervise(should_stop)
        finally:  # Leave no orphans, even if the supervisor's own output was closed.
            for daemon in self._daemons:
                if daemon.process is not None:
                    _close_stdin(daemon.process)
                    daemon.process.kill()
        if self._stop_requests:
            return 0
        return max(daemon.exit_code or 0 for daemon in self._daemons)

    def _supervise(self, should_stop: Callable[[], bool]) -> None:
        previous_ms = self._clock.monotonic_ms()
        while any(daemon.exit_code is None for daemon in self._daemons):
            if should_stop() and not self._stop_requests:
                self._stop_requests = 1
            if is_installation_replaced() and not self._stop_requests:
                self._stop_requests = 1
                self.outdated = True
            for daemon in self._daemons:
                self._check_daemon(daemon)
            event = self._wait_for_event()
            now_ms = self._clock.monotonic_ms()
            elapsed_ms = min(now_ms - previous_ms, _POLL_INTERVAL_MS)
            previous_ms = now_ms
            for daemon in self._daemons:
                daemon.silent_ms += elapsed_ms
            if event is not None and event[0] is not None:
                self._handle_line(*event)

    def _wait_for_event(self) -> PipeEvent | None:
        """Return the next pipe event, or None after a timeout."""
        now_ms = self._clock.monotonic_ms()
        timeout_ms = _POLL_INTERVAL_MS
        if self._stop_requests or any(daemon.killed_ms is not None for daemon in self._daemons):
            timeout_ms = _EXIT_POLL_INTERVAL_MS
        for daemon in self._daemons:
            if daemon.process is None and daemon.exit_code is None:
                timeout_ms = min(timeout_ms, daemon.start_at_ms - now_ms)
        try:
            return self._events.get(timeout=max(timeout_ms, 1) / 1000)
        except Empty:
            return None

    def _check_daemon(self, daemon: _DaemonState) -> None:
        """Start, stop or kill a daemon, as its state requires."""
        now_ms = self._clock.monotonic_ms()
        process = daemon.process
        if process is None:
            if self._stop_requests and daemon.exit_code is None:
                daemon.exit_code = 0
            elif daemon.exit_code is None and now_ms >= daemon.start_at_ms:
                try:
                    self._start(daemon)
                except OSError as error:
                    if not daemon.was_ready:
                        raise
                    self._report_once(daemon, "failure", error=str(error), code=1)
                    daemon.start_at_ms = now_ms + FAULT_RETRY_MS
        elif self._stop_requests:
            self._stop_daemon(daemon, process)
        elif daemon.killed_ms is not None:
            if now_ms - daemon.killed_ms >= KILL_TIMEOUT_MS:
                self._report_once(daemon, "stuck", pid=process.pid)
        elif daemon.silent_ms >= self._timeouts.keepalive_ms:
            seconds = daemon.silent_ms // 1000
            self._report_once(daemon, "silent", seconds=seconds)
            daemon.kill_reason = f"the sync process did not respond for {seconds} s and was killed"
            self._kill(daemon, process)

    def _stop_daemon(self, daemon: _DaemonState, process: subprocess.Popen[bytes]) -> None:
        """Ask a daemon to stop, and kill it after the timeout or a second stop request."""
        if self._stop_sent_ms is None:
            self._stop_sent_ms = self._clock.monotonic_ms()
            for other in self._daemons:
                if other.process is not None and other.process.stdin is not None:
                    _close_stdin(other.process)
        waited_ms = self._clock.monotonic_ms() - self._stop_sent_ms
        if self._stop_requests > 1 or waited_ms >= self._timeouts.stop_ms:
            self._kill(daemon, process)
            if (
                daemon.killed_ms is not None
                and waited_ms >= self._timeouts.stop_ms + KILL_TIMEOUT_MS
            ):
                daemon.exit_code = 0  # It is stuck in the kernel and has no work to lose.

    def _kill(self, daemon: _DaemonState, process: subprocess.Popen[bytes]) -> None:
        if daemon.killed_ms is None:
            daemon.killed_ms = self._clock.monotonic_ms()
            process.kill()

    def _start(self, daemon: _DaemonState) -> None:
        spec_json = json.dumps(
            {
                "folder": daemon.spec.folder,
                "share": daemon.spec.share,
                "kill_reason": daemon.kill_reason,
            }
        )
        daemon.kill_reason = None
        process = subprocess.Popen(
            [*DAEMON_COMMAND, spec_json],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            # Start in the installation directory, so that nothing is imported from the user's
            # working directory.
            cwd=PACKAGE_ROOT,
            **get_process_group_options(),
        )
        daemon.process = process
        daemon.started_ms = self._clock.monotonic_ms()
        daemon.silent_ms = 0
        daemon.killed_ms = None
        threading.Thread(target=self._read_pipe, args=(daemon, process), daemon=True).start()

    def _read_pipe(self, daemon: _DaemonState, process: subprocess.Popen[bytes]) -> None:
        assert process.stdout is not None
        for line in process.stdout:
            self._events.put((daemon, process.pid, line))
        self._events.put((daemon, process.pid, None))

    def _handle_line(self, daemon: _DaemonState | None, pid: int, line: bytes | None) -> None:
        """Handle one line of a daemon's output, or the end of its output if `line` is None."""
        if daemon is None or daemon.process is None or daemon.process.pid != pid:
            return
        daemon.silent_ms = 0
        if line is None:
            self._handle_exit(daemon, daemon.process)
            return
        try:
            fields: EventFields = json.loads(line)
        except ValueError:  # The daemon was killed in the middle of the line.
            return
        match fields.pop("event"):
            case "keepalive":
                return
            case "ready":
                daemon.was_ready = True
                self._report_once(daemon, "ready", **fields)
            case "tick":
                self._handle_tick(daemon, fields)
            case "watch":
                self._on_event(daemon.spec, {"event": "watch", **fields})
            case event:
                self._report_once(daemon, str(event), **fields)

    def _handle_tick(self, daemon: _DaemonState, fields: EventFields) -> None:
        if daemon.reported.keys() - {"ready", "action-required"}:
            self._on_event(daemon.spec, {"event": "recovered"})
        required_action = {"text": fields["report"]["required_action"]}
        if (
            required_action["text"] is not None
            and daemon.reported.get("action-required") != required_action
        ):
            self._on_event(daemon.spec, {"event": "action-required", **required_action})
        daemon.reported = {"ready": {}, "action-required": required_action}
        self._on_event(daemon.spec, {"event": "tick", **fields})

    def _report_once(self, daemon: _DaemonState, event: str, **fields: object) -> None:
        """Report an event unless it has already been reported since the last tick."""
        if event not in daemon.reported:
            daemon.reported[event] = fields
            self._on_event(daemon.spec, {"event": event, **fields})

    def _handle_exit(self, daemon: _DaemonState, process: subprocess.Popen[bytes]) -> None:
        """Reap an exited daemon, and schedule a restart with backoff if appropriate."""
        code = process.wait()
        _close_stdin(process)
        if process.stdout is not None:  # The reader thread has reached the end of the output.
            process.stdout.close()
        daemon.process = None
        if daemon.was_ready and not self._stop_requests and not make_room(daemon.spec.folder):
            daemon.start_at_ms = self._clock.monotonic_ms() + FAULT_RETRY_MS
            return
        # A peer that cannot start is retried for as long as another one runs.
        is_last = all(other.process is None and not other.was_ready for other in self._daemons)
        if self._stop_requests or (is_last and daemon.killed_ms is None):
            daemon.exit_code = code if 0 <= code <= 255 else 1  # A signal, or a crash on Windows.
            for other in self._daemons if is_last else ():
                other.exit_code = daemon.exit_code
            return
        now_ms = self._clock.monotonic_ms()
        if now_ms - daemon.started_ms >= STABLE_UPTIME_MS:
            daemon.backoff_ms = MIN_RESTART_BACKOFF_MS
        if code == EXIT_RESTART and now_ms - daemon.started_ms >= MIN_RESTART_BACKOFF_MS:
            daemon.start_at_ms = now_ms
            return
        if code != EXIT_RESTART and not daemon.reported.keys() & {"frozen", "silent", "failure"}:
            self._report_once(daemon, "ended", code=code, pause_s=daemon.backoff_ms // 1000)
        daemon.start_at_ms = now_ms + daemon.backoff_ms
        daemon.backoff_ms = min(2 * daemon.backoff_ms, MAX_RESTART_BACKOFF_MS)


def _close_stdin(process: subprocess.Popen[bytes]) -> None:
    """Close a daemon's stdin, which it treats as a stop request."""
    if process.stdin is not None:
        with suppress(OSError):
            process.stdin.close()
        process.stdin = None
