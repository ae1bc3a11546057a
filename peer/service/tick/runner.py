"""Run a tick, and record its outcome in the log and in the home.

`peer tick` and `peer run` both use this module. Recording never fails a tick; its own errors are
logged as warnings.

An unavailable folder of a bridge identity raises no alarm, because it may be on a removable drive.
`peer network show` shows since when it has been unavailable. This does not apply to a git remote.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from types import TracebackType
from typing import Any, Self

from peer.bus.delivery.key_state import is_restored
from peer.bus.health.log import PeerLog
from peer.bus.health.self_checks import enable_builtin_checks
from peer.home import lock
from peer.home.agent_facts import find_host_folder, is_agent_home, list_agent_folders
from peer.home.clock import Clock
from peer.home.local_peer import LocalPeer
from peer.home.marks import JOB_INTERVAL_MS, SCHEDULED, has_mark, is_served
from peer.home.processes.wakeups import wake_listeners
from peer.home.shared_folder import WatchdogShare
from peer.home.storage import open_home, state_keys
from peer.home.storage.join_files import is_joining
from peer.home.storage.paths import DATABASE_FILE
from peer.home.storage.problems import Problem
from peer.home.tick_report import TickReport
from peer.service.tick.channels import CHANNEL_JOBS
from peer.service.tick.jobs import Tick
from peer.service.tick.phases import run_locked_tick
from peer.trust.governance.admissions import expects_joiners
from peer.trust.governance.refresh import refresh_documents
from soma_protocol.errors import HomeError, ShareError, ShareUnavailableError, SomaError
from soma_protocol.records import replace

IDLE_AGENTS_PER_TICK = 3  # A tick of a host renews the heartbeats of this many agents.
MAX_LOGGED_PROBLEMS = 100
STALLED = "Stalled"
AGENT_TICKER = "peer.service.tick.agents"  # The `Ticker` of the processes that a tick starts.
COUNTER_NAMES = ("received", "processed", "quarantined", "delivered", "published")


def run_monitored_tick(
    peer: LocalPeer, *, is_retry: bool = False, is_alone: bool = False
) -> TickReport:
    """Run one tick and record its outcome in the log and in the home.

    Returns and raises the same as `peer.service.tick.phases.run_tick`.

    Args:
        peer: The local peer.
        is_retry: Whether this is a retry during a known outage, whose continuation is not reported.
        is_alone: Whether to leave a bridge's other identities unticked.
    """
    tick_linked = None if is_alone else _run_linked_tick
    report = TickReport(peer.name)
    try:
        with lock.try_acquire(peer.folder) as acquired:
            if acquired:
                with _TickRecorder(peer, report, is_retry=is_retry):
                    run_locked_tick(peer, report, tick_linked)
            else:
                report.state = "busy"
        if report.state != "paused" and is_agent_home(peer.home):
            from peer.agents.runner.launcher import start_turn

            if report.state == "busy":  # The other tick may have yet to read a revocation.
                refresh_documents(peer)
            start_turn(peer, AGENT_TICKER)
    finally:
        if any(getattr(report, name) for name in COUNTER_NAMES):
            wake_listeners(peer.folder)
        _start_background_work(Tick(peer, report, is_alone=is_alone))
    return report


def _run_linked_tick(peer: LocalPeer) -> TickReport:
    """Tick a bridge's other identity as its own scheduled job would."""
    enable_builtin_checks(peer)
    announce_next_tick(peer)
    return run_monitored_tick(peer, is_alone=True)


def _start_background_work(tick: Tick) -> None:
    """Start the processes that the tick's results need. They do not need the shared folder."""
    with suppress(HomeError):
        if is_restored(tick.peer.home):  # The old machine may still be reading the chat.
            return
        tick.run_jobs(CHANNEL_JOBS)
        tick.run_stage("ended")
        if tick.peer.is_resident or expects_joiners(tick.peer):
            from peer.service.scheduling.demand import update_service_demand

            update_service_demand(tick.peer)


def record_failed_tick(peer: LocalPeer, error_type: str, text: str) -> None:
    """Record a tick that could not start or finish because the shared folder was unavailable."""
    recorder = _TickRecorder(peer, TickReport(peer.name))
    text = _escape_surrogates(text)
    if peer.identity.is_removable:
        recorder.try_write(lambda: _begin_outage(peer, text))
    else:
        _log_failure(recorder.log, error_type, text, ShareError.exit_code)
        recorder.store_outcome("failed", text, ShareError(text))


def record_hang(peer: LocalPeer, text: str) -> None:
    """Report a hung shared folder from the watchdog thread, just before the process exits."""
    if peer.folder is None:
        return
    try:  # A connection belongs to the thread that opened it.
        with closing(open_home(os.path.join(peer.folder, DATABASE_FILE))) as home:
            if not (peer.is_resident and home.problems.get_outage()):  # A service says it once.
                record_failed_tick(replace(peer, home=home), STALLED, text)
    except HomeError:
        log = PeerLog(peer.folder, peer.name, peer.clock)
        _log_failure(log, STALLED, text, ShareError.exit_code)


def _begin_outage(peer: LocalPeer, text: str) -> None:
    peer.home.problems.record_outage(peer.clock.wall_ms(), _escape_surrogates(text))


def announce_next_tick(peer: LocalPeer) -> None:
    """Set the interval to the next tick that the peer's heartbeats announce, from its schedule.

    Does nothing while the service runs the peer, because it announces its own interval.
    """
    if not is_served(peer.folder):
        step_ms = JOB_INTERVAL_MS if has_mark(peer.folder, SCHEDULED) else 1
        interval_ms = peer.schedule.compute_max_wait_ms(peer.clock.wall_ms(), step_ms)
        agent_count = len(list_agent_folders(find_host_folder(peer.folder)))
        peer.next_tick_ms = stretch_interval_ms(interval_ms, agent_count)


def stretch_interval_ms(host_interval_ms: int, agent_count: int) -> int:
    """Return the interval between the heartbeats of an idle agent, given that of its host."""
    return host_interval_ms * max(-(-agent_count // IDLE_AGENTS_PER_TICK), 1)


@contextmanager
def reporting_errors(folder: str, name: str, clock: Clock) -> Iterator[None]:
    """Log and re-raise a `SomaError` that occurs before a tick can start.

    Args:
        folder: The identity's directory.
        name: The peer's name.
        clock: The clock for log timestamps.
    """
    try:
        yield
    except SomaError as error:
        log = PeerLog(folder, name, clock)
        _log_failure(log, type(error).__name__, _escape_surrogates(str(error)), error.exit_code)
        raise


def _log_failure(log: PeerLog, error_type: str, text: str, exit_code: int) -> None:
    """Log the name, the message and the exit code of the error that ended a tick."""
    log.write("error", "failure", error=error_type, text=text, exit=exit_code)


class _TickRecorder:
    """A context manager that logs and stores the outcome of a tick."""

    def __init__(self, peer: LocalPeer, report: TickReport, *, is_retry: bool = False) -> None:
        self.peer = peer
        self._report = report
        self.log = PeerLog(peer.folder, peer.name, peer.clock)
        self._is_retry = is_retry
        self._started_ms = 0
        self._previous_hang_callback: Callable[[str], None] = lambda text: None

    def __enter__(self) -> Self:
        self._started_ms = self.peer.clock.monotonic_ms()
        if self._is_retry:
            return self
        if isinstance(self.peer.raw_share, WatchdogShare):
            self._previous_hang_callback = self.peer.raw_share.on_fatal_stall
            self.peer.raw_share.on_fatal_stall = partial(record_hang, self.peer)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._is_retry and isinstance(error, ShareError):
            return
        if isinstance(self.peer.raw_share, WatchdogShare) and not self._is_retry:
            self.peer.raw_share.on_fatal_stall = self._previous_hang_callback
        report = self._report
        text = (
            _escape_surrogates(str(error) or type(error).__name__)
            if error
            else report.required_action or ""
        )
        if self.peer.identity.is_removable and isinstance(error, ShareUnavailableError):
            self.try_write(lambda: _begin_outage(self.peer, text))
            return
        result = "halted" if report.state == "paused" else "ok"
        if text or is_joining(self.peer.folder):
            result = "failed" if error else "paused"
        duration_ms = self.peer.clock.monotonic_ms() - self._started_ms
        outage = self._get_outage()
        self.store_outcome(result, text, error)
        log_fields: dict[str, object] = {}
        if outage is not None and error is None:
            log_fields["outage_s"] = max(self.peer.clock.wall_ms() - outage.since_ms, 0) // 1000
        self._log_tick(result, duration_ms, **log_fields)
        if error is not None:
            exit_code: int = getattr(error, "exit_code", 1)
            _log_failure(self.log, type(error).__name__, text, exit_code)
        elif text:
            _log_failure(self.log, "HumanNeededError", text, 6)

    def _get_outage(self) -> Problem | None:
        try:
            return self.peer.home.problems.get_outage()
        except HomeError:
            return None

    def store_outcome(self, result: str, text: str, error: BaseException | None) -> None:
        """Store the outcome for `peer status`, without an fsync."""
        home = self.peer.home
        now_ms = self.peer.clock.wall_ms()
        last_tick: dict[state_keys.Key[Any], str | int] = {
            state_keys.LAST_TICK_AT: now_ms,
            state_keys.LAST_TICK_RESULT: result,
            state_keys.LAST_TICK_ERROR: text,
        }

        def write() -> None:
            home.state.put_all(last_tick)
            if error is None:
                home.problems.resolve_all("outage", self.peer.clock.wall_ms())
            elif isinstance(error, ShareError):
                _begin_outage(self.peer, text)

        self.try_write(write)

    def try_write(self, write: Callable[[], None]) -> None:
        """Run `write` in a transaction, and log a warning if the home is unavailable."""
        try:
            with self.peer.home.transaction(durable=False):
                write()
        except HomeError as error:
            self.log.write("warning", "outcome", text=f"cannot store the outcome: {error}")

    def _log_tick(self, result: str, duration_ms: int, **log_fields: object) -> None:
        report = self._report
        log = self.log
        counts = {name: getattr(report, name) for name in COUNTER_NAMES}
        try:
            tick_number = self.peer.home.state.get(state_keys.TICK)
        except HomeError:
            tick_number = 0
        log.write(
            "info",
            "tick",
            tick=tick_number,
            seq=report.seq,
            result=result,
            duration_ms=duration_ms,
            **counts,
            problems=len(report.problems),
            **log_fields,
        )
        for problem in report.problems[:MAX_LOGGED_PROBLEMS]:
            log.write("warning", "problem", tick=tick_number, text=problem)
        if (omitted := len(report.problems) - MAX_LOGGED_PROBLEMS) > 0:
            log.write("warning", "problem", tick=tick_number, text=f"and {omitted} more problems")


def _escape_surrogates(text: str) -> str:
    """Escape the surrogates from non-UTF-8 paths, which cannot be stored."""
    return text.encode(errors="backslashreplace").decode()
