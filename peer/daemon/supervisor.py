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
from peer.daemon.upgrade import is_replaced

RENEW = 75  # a resident's exit code: begin me anew, at once
PAUSE_MS, PAUSE_MS_MAX = 1_000, 300_000
SOUND_MS = 60_000  # who lived so long died of something new
STUCK_MS = 10_000
_TURN_MS = 5_000

Facts = dict[str, Any]


class Job(NamedTuple):
    """One identity to keep alive: its name, its directory, its shared folder."""

    name: str
    folder: str
    share: str


@dataclass
class Patience:
    """How long to wait: for a sign of life, and for the end after a stop, ms."""

    silent_ms: int = 60_000
    stop_ms: int = 10_000


@dataclass
class _Resident:
    """What the supervisor knows of one resident."""

    job: Job
    process: subprocess.Popen[bytes] | None = None
    due_ms: int = 0  # when to start it; where there is no process
    began_ms: int = 0
    silent_ms: int = 0  # turns of the supervisor's own loop: a sleep of the machine is no silence
    killed_ms: int | None = None
    pause_ms: int = PAUSE_MS
    lived: bool = False  # it was ready once: what ends it from now on may be mended
    died: str | None = None  # why the last process was killed; the next one notes it
    code: int | None = None  # its last exit code, where it is not to be started again
    told: dict[str, object] = field(default_factory=dict)


Event = tuple[_Resident | None, int, bytes | None]
COMMAND = python_command("peer.daemon")


class Supervisor:
    """Keeps residents alive until it is stopped; `hear(job, facts)` is told what happens."""

    def __init__(
        self,
        jobs: Sequence[Job],
        hear: Callable[[Job, Facts], None],
        clock: Clock,
        *,
        environment: Mapping[str, str] | None = None,
        command: Sequence[str] = COMMAND,
        patience: Patience | None = None,
    ) -> None:
        self._residents = [_Resident(job) for job in jobs]
        self._hear = hear
        self._clock = clock
        self._environment = environment
        self._command = list(command)
        self._patience = patience or Patience()
        self._events: SimpleQueue[Event] = SimpleQueue()
        self._stops = 0
        self.outdated = False  # it stopped by itself: the installation has changed
        self._ordered_ms: int | None = None

    def stop(self) -> None:
        """End after the current items; a second time: at once. Safe in a signal handler."""
        self._stops += 0 if self.outdated else 1
        self.outdated = False
        self._events.put((None, 0, None))

    def run(self) -> int:
        """Until all ended for good, or it was stopped (0); returns the worst exit code."""
        try:
            self._keep()
        finally:  # also where our own output was closed: nobody is left behind
            for resident in self._residents:
                if resident.process is not None:
                    _close(resident.process)
                    resident.process.kill()
        return 0 if self._stops else max(resident.code or 0 for resident in self._residents)

    def _keep(self) -> None:
        last = self._clock.monotonic_ms()
        while any(resident.code is None for resident in self._residents):
            if is_replaced() and not self._stops:
                self._stops, self.outdated = 1, True
            for resident in self._residents:
                self._turn(resident)
            event = self._wait()
            now = self._clock.monotonic_ms()
            passed, last = min(now - last, _TURN_MS), now
            for resident in self._residents:
                resident.silent_ms += passed
            if event is not None and event[0] is not None:
                self._take(*event)

    def _wait(self) -> Event | None:
        """What happens next; None after a turn in which nothing did."""
        now = self._clock.monotonic_ms()
        due = [w.due_ms - now for w in self._residents if w.process is None and w.code is None]
        turn = 100 if self._stops or any(w.killed_ms is not None for w in self._residents) else None
        try:
            return self._events.get(timeout=max(min([turn or _TURN_MS, *due]), 1) / 1000)
        except Empty:
            return None

    def _turn(self, resident: _Resident) -> None:
        """What is to be done about a resident now."""
        now, process = self._clock.monotonic_ms(), resident.process
        if process is None:
            if self._stops and resident.code is None:
                resident.code = 0
            elif resident.code is None and now >= resident.due_ms:
                self._start(resident)
        elif self._stops:
            self._end(resident, process)
        elif resident.killed_ms is not None:
            if now - resident.killed_ms >= STUCK_MS:
                self._say(resident, "stuck", pid=process.pid)
        elif resident.silent_ms >= self._patience.silent_ms:
            seconds = resident.silent_ms // 1000
            self._say(resident, "silent", seconds=seconds)
            resident.died = f"the resident gave no sign of life for {seconds} s and was killed"
            self._kill(resident, process)

    def _end(self, resident: _Resident, process: subprocess.Popen[bytes]) -> None:
        """Ask a resident to stop; kill it where it takes too long, or at the second order."""
        if self._ordered_ms is None:
            self._ordered_ms = self._clock.monotonic_ms()
            for one in self._residents:
                if one.process is not None and one.process.stdin is not None:
                    _close(one.process)
        waited = self._clock.monotonic_ms() - self._ordered_ms
        if self._stops > 1 or waited >= self._patience.stop_ms:
            self._kill(resident, process)
            if resident.killed_ms is not None and waited >= self._patience.stop_ms + STUCK_MS:
                resident.code = 0  # the kernel holds it; nothing it could do is lost

    def _kill(self, resident: _Resident, process: subprocess.Popen[bytes]) -> None:
        if resident.killed_ms is None:
            resident.killed_ms = self._clock.monotonic_ms()
            process.kill()

    def _start(self, resident: _Resident) -> None:
        given = json.dumps(
            {"folder": resident.job.folder, "share": resident.job.share, "died": resident.died}
        )
        resident.died = None
        process = subprocess.Popen(
            [*self._command, given],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE,
            # Where our own packages lie; what lies where somebody stands is not to be imported.
            cwd=os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__)))),
            env=None if self._environment is None else dict(self._environment),
            **_apart(),
        )  # fmt: skip
        resident.process, resident.began_ms = process, self._clock.monotonic_ms()
        resident.silent_ms, resident.killed_ms = 0, None
        threading.Thread(target=self._read, args=(resident, process), daemon=True).start()

    def _read(self, resident: _Resident, process: subprocess.Popen[bytes]) -> None:
        assert process.stdout is not None
        for line in process.stdout:
            self._events.put((resident, process.pid, line))
        self._events.put((resident, process.pid, None))

    def _take(self, resident: _Resident | None, pid: int, line: bytes | None) -> None:
        """A line of a resident, or its end."""
        if resident is None or resident.process is None or resident.process.pid != pid:
            return
        resident.silent_ms = 0
        if line is None:
            self._bury(resident, resident.process)
            return
        try:
            facts: Facts = json.loads(line)
        except ValueError:  # it was killed while it wrote this
            return
        match facts.pop("what"):
            case "sign":
                return
            case "ready":
                resident.lived = True
                self._say(resident, "ready", **facts)
            case "tick":
                self._tick(resident, facts)
            case "watch":
                self._hear(resident.job, {"what": "watch", **facts})
            case what:
                self._say(resident, str(what), **facts)

    def _tick(self, resident: _Resident, facts: Facts) -> None:
        if resident.told.keys() - {"ready", "human"}:
            self._hear(resident.job, {"what": "back"})
        human = {"text": facts["report"]["human"]}
        if human["text"] is not None and resident.told.get("human") != human:
            self._hear(resident.job, {"what": "human", **human})
        resident.told = {"ready": {}, "human": human}
        self._hear(resident.job, {"what": "tick", **facts})

    def _say(self, resident: _Resident, what: str, **facts: object) -> None:
        """Tell it, but not again what was told since the last time that all was well."""
        if what not in resident.told:
            resident.told[what] = facts
            self._hear(resident.job, {"what": what, **facts})

    def _bury(self, resident: _Resident, process: subprocess.Popen[bytes]) -> None:
        """A resident is gone, for good or until its next start."""
        code = process.wait()
        _close(process)
        if process.stdout is not None:  # it was read to its end
            process.stdout.close()
        resident.process = None
        if self._stops or (not resident.lived and resident.killed_ms is None):
            resident.code = code if code >= 0 else 1
            return
        now = self._clock.monotonic_ms()
        if now - resident.began_ms >= SOUND_MS:
            resident.pause_ms = PAUSE_MS
        if code == RENEW and now - resident.began_ms >= PAUSE_MS:
            resident.due_ms = now
            return
        if code != RENEW and not resident.told.keys() & {"frozen", "silent", "fault"}:
            self._say(resident, "ended", code=code, pause_s=resident.pause_ms // 1000)
        resident.due_ms = now + resident.pause_ms
        resident.pause_ms = min(2 * resident.pause_ms, PAUSE_MS_MAX)


def _close(process: subprocess.Popen[bytes]) -> None:
    """Let go of a resident's stdin, which tells it to stop."""
    if process.stdin is not None:
        with suppress(OSError):
            process.stdin.close()
        process.stdin = None


def _apart() -> dict[str, Any]:
    """Ctrl-C at a terminal is for the supervisor alone; the resident is told by its pipe."""
    if sys.platform == "win32":
        return {"creationflags": subprocess.CREATE_NEW_PROCESS_GROUP}
    return {"process_group": 0}
