"""The parent of `peer run`: it starts a resident for each identity, listens to it, and replaces it.

Rules: it touches no shared folder and opens no home, so nothing can hold it fast; it imports
nothing slow. Who gives no sign of life is killed; no other one is started before it is really gone.
Pauses between starts grow from a second to five minutes. Told is what changed, not every try.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from queue import Empty, SimpleQueue
from typing import Any, NamedTuple

from peer.core.clock import Clock
from peer.core.version import python_command
from peer.daemon.upgrade import is_installation_replaced

EXIT_RESTART = 75  # a resident's exit code: begin me anew, at once
MIN_RESTART_BACKOFF_MS = 1_000
MAX_RESTART_BACKOFF_MS = 300_000
STABLE_UPTIME_MS = 60_000  # who lived so long died of something new
KILL_TIMEOUT_MS = 10_000
_POLL_INTERVAL_MS = 5_000

EventFields = dict[str, Any]


class DaemonSpec(NamedTuple):
    """One identity to keep alive: its name, its directory, its shared folder."""

    name: str
    folder: str
    share: str


@dataclass
class SupervisorTimeouts:
    """How long to wait: for a sign of life, and for the end after a stop, ms."""

    keepalive_ms: int = 60_000
    stop_ms: int = 10_000


@dataclass
class _DaemonState:
    """What the supervisor knows of one resident."""

    spec: DaemonSpec
    process: subprocess.Popen[bytes] | None = None
    start_at_ms: int = 0  # when to start it; where there is no process
    started_ms: int = 0
    silent_ms: int = 0  # turns of the supervisor's own loop: a sleep of the machine is no silence
    killed_ms: int | None = None
    backoff_ms: int = MIN_RESTART_BACKOFF_MS
    was_ready: bool = False  # it was ready once: what ends it from now on may be mended
    kill_reason: str | None = None  # why the last process was killed; the next one notes it
    exit_code: int | None = None  # its last exit code, where it is not to be started again
    reported: dict[str, object] = field(default_factory=dict)


PipeEvent = tuple[_DaemonState | None, int, bytes | None]
DAEMON_COMMAND = python_command("peer.daemon")


class Supervisor:
    """Keeps residents alive until it is stopped; `hear(job, facts)` is told what happens."""

    def __init__(
        self,
        specs: Sequence[DaemonSpec],
        on_event: Callable[[DaemonSpec, EventFields], None],
        clock: Clock,
        *,
        environment: Mapping[str, str] | None = None,
        command: Sequence[str] = DAEMON_COMMAND,
        timeouts: SupervisorTimeouts | None = None,
    ) -> None:
        self._daemons = [_DaemonState(job) for job in specs]
        self._on_event = on_event
        self._clock = clock
        self._environment = environment
        self._command = list(command)
        self._timeouts = timeouts or SupervisorTimeouts()
        self._events: SimpleQueue[PipeEvent] = SimpleQueue()
        self._stop_requests = 0
        self.outdated = False  # it stopped by itself: the installation has changed
        self._stop_sent_ms: int | None = None

    def stop(self) -> None:
        """End after the current items; a second time: at once. Safe in a signal handler."""
        self._stop_requests += 0 if self.outdated else 1
        self.outdated = False
        self._events.put((None, 0, None))

    def run(self) -> int:
        """Until all ended for good, or it was stopped (0); returns the worst exit code."""
        try:
            self._supervise()
        finally:  # also where our own output was closed: nobody is left behind
            for resident in self._daemons:
                if resident.process is not None:
                    _close_stdin(resident.process)
                    resident.process.kill()
        return (
            0 if self._stop_requests else max(resident.exit_code or 0 for resident in self._daemons)
        )

    def _supervise(self) -> None:
        last = self._clock.monotonic_ms()
        while any(resident.exit_code is None for resident in self._daemons):
            if is_installation_replaced() and not self._stop_requests:
                self._stop_requests = 1
                self.outdated = True
            for resident in self._daemons:
                self._check_daemon(resident)
            event = self._wait_for_event()
            now = self._clock.monotonic_ms()
            passed = min(now - last, _POLL_INTERVAL_MS)
            last = now
            for resident in self._daemons:
                resident.silent_ms += passed
            if event is not None and event[0] is not None:
                self._handle_line(*event)

    def _wait_for_event(self) -> PipeEvent | None:
        """What happens next; None after a turn in which nothing did."""
        now = self._clock.monotonic_ms()
        due = [
            w.start_at_ms - now for w in self._daemons if w.process is None and w.exit_code is None
        ]
        turn = (
            100
            if self._stop_requests or any(w.killed_ms is not None for w in self._daemons)
            else None
        )
        try:
            return self._events.get(timeout=max(min([turn or _POLL_INTERVAL_MS, *due]), 1) / 1000)
        except Empty:
            return None

    def _check_daemon(self, daemon: _DaemonState) -> None:
        """What is to be done about a resident now."""
        now = self._clock.monotonic_ms()
        process = daemon.process
        if process is None:
            if self._stop_requests and daemon.exit_code is None:
                daemon.exit_code = 0
            elif daemon.exit_code is None and now >= daemon.start_at_ms:
                self._start(daemon)
        elif self._stop_requests:
            self._stop_daemon(daemon, process)
        elif daemon.killed_ms is not None:
            if now - daemon.killed_ms >= KILL_TIMEOUT_MS:
                self._report_once(daemon, "stuck", pid=process.pid)
        elif daemon.silent_ms >= self._timeouts.keepalive_ms:
            seconds = daemon.silent_ms // 1000
            self._report_once(daemon, "silent", seconds=seconds)
            daemon.kill_reason = f"the resident gave no sign of life for {seconds} s and was killed"
            self._kill(daemon, process)

    def _stop_daemon(self, daemon: _DaemonState, process: subprocess.Popen[bytes]) -> None:
        """Ask a resident to stop; kill it where it takes too long, or at the second order."""
        if self._stop_sent_ms is None:
            self._stop_sent_ms = self._clock.monotonic_ms()
            for one in self._daemons:
                if one.process is not None and one.process.stdin is not None:
                    _close_stdin(one.process)
        waited = self._clock.monotonic_ms() - self._stop_sent_ms
        if self._stop_requests > 1 or waited >= self._timeouts.stop_ms:
            self._kill(daemon, process)
            if daemon.killed_ms is not None and waited >= self._timeouts.stop_ms + KILL_TIMEOUT_MS:
                daemon.exit_code = 0  # the kernel holds it; nothing it could do is lost

    def _kill(self, daemon: _DaemonState, process: subprocess.Popen[bytes]) -> None:
        if daemon.killed_ms is None:
            daemon.killed_ms = self._clock.monotonic_ms()
            process.kill()

    def _start(self, daemon: _DaemonState) -> None:
        given = json.dumps(
            {"folder": daemon.spec.folder, "share": daemon.spec.share, "died": daemon.kill_reason}
        )
        daemon.kill_reason = None
        process = subprocess.Popen(
            [*self._command, given],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            # Where our own packages lie; what lies where somebody stands is not to be imported.
            cwd=os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__)))),
            env=None if self._environment is None else dict(self._environment),
            **_get_process_group_options(),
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
        """A line of a resident, or its end."""
        if daemon is None or daemon.process is None or daemon.process.pid != pid:
            return
        daemon.silent_ms = 0
        if line is None:
            self._handle_exit(daemon, daemon.process)
            return
        try:
            facts: EventFields = json.loads(line)
        except ValueError:  # it was killed while it wrote this
            return
        match facts.pop("what"):
            case "sign":
                return
            case "ready":
                daemon.was_ready = True
                self._report_once(daemon, "ready", **facts)
            case "tick":
                self._handle_tick(daemon, facts)
            case "watch":
                self._on_event(daemon.spec, {"what": "watch", **facts})
            case what:
                self._report_once(daemon, str(what), **facts)

    def _handle_tick(self, daemon: _DaemonState, fields: EventFields) -> None:
        if daemon.reported.keys() - {"ready", "human"}:
            self._on_event(daemon.spec, {"what": "back"})
        human = {"text": fields["report"]["human"]}
        if human["text"] is not None and daemon.reported.get("human") != human:
            self._on_event(daemon.spec, {"what": "human", **human})
        daemon.reported = {"ready": {}, "human": human}
        self._on_event(daemon.spec, {"what": "tick", **fields})

    def _report_once(self, daemon: _DaemonState, event: str, **fields: object) -> None:
        """Tell it, but not again what was told since the last time that all was well."""
        if event not in daemon.reported:
            daemon.reported[event] = fields
            self._on_event(daemon.spec, {"what": event, **fields})

    def _handle_exit(self, daemon: _DaemonState, process: subprocess.Popen[bytes]) -> None:
        """A resident is gone, for good or until its next start."""
        code = process.wait()
        _close_stdin(process)
        if process.stdout is not None:  # it was read to its end
            process.stdout.close()
        daemon.process = None
        if self._stop_requests or (not daemon.was_ready and daemon.killed_ms is None):
            daemon.exit_code = code if code >= 0 else 1
            return
        now = self._clock.monotonic_ms()
        if now - daemon.started_ms >= STABLE_UPTIME_MS:
            daemon.backoff_ms = MIN_RESTART_BACKOFF_MS
        if code == EXIT_RESTART and now - daemon.started_ms >= MIN_RESTART_BACKOFF_MS:
            daemon.start_at_ms = now
            return
        if code != EXIT_RESTART and not daemon.reported.keys() & {"frozen", "silent", "fault"}:
            self._report_once(daemon, "ended", code=code, pause_s=daemon.backoff_ms // 1000)
        daemon.start_at_ms = now + daemon.backoff_ms
        daemon.backoff_ms = min(2 * daemon.backoff_ms, MAX_RESTART_BACKOFF_MS)


def _close_stdin(process: subprocess.Popen[bytes]) -> None:
    """Let go of a resident's stdin, which tells it to stop."""
    if process.stdin is not None:
        with suppress(OSError):
            process.stdin.close()
        process.stdin = None


def _get_process_group_options() -> dict[str, Any]:
    """Ctrl-C at a terminal is for the supervisor alone; the resident is told by its pipe."""
    if sys.platform == "win32":
        return {"creationflags": subprocess.CREATE_NEW_PROCESS_GROUP}
    return {"process_group": 0}
