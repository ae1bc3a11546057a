"""Record the outcome of a tick in the log and in the home.

`peer tick` and `peer run` both use this module. Recording never fails a tick; its own errors are
logged as warnings.

An unavailable folder of a bridge identity raises no alarm, because it may be on a removable drive.
`peer network show` shows since when it has been unavailable. This does not apply to a git remote.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from types import TracebackType
from typing import Any, Self

from peer.bus.health.log import PeerLog
from peer.channels.stoppage import report_stoppage
from peer.home.agent_facts import find_host_folder
from peer.home.clock import Clock
from peer.home.local_peer import LocalPeer
from peer.home.shared_folder import WatchdogShare
from peer.home.storage import open_home, state_keys
from peer.home.storage.join_files import is_joining
from peer.home.storage.paths import DATABASE_FILE
from peer.home.storage.problems import Problem
from peer.home.tick_report import TickReport
from peer.service.tick.channels import start_chat_if_needed
from soma_protocol.errors import (
    HomeError,
    ShareError,
    ShareUnavailableError,
    SomaError,
)
from soma_protocol.records import replace

MAX_LOGGED_PROBLEMS = 100
STALLED = "Stalled"
COUNTER_NAMES = ("received", "processed", "quarantined", "delivered", "published")


def record_failed_tick(peer: LocalPeer, error_type: str, text: str) -> None:
    """Record a tick that could not start or finish because the shared folder was unavailable."""
    recorder = TickRecorder(peer, TickReport(peer.name))
    text = _escape_surrogates(text)
    if peer.identity.is_removable:
        recorder.try_write(lambda: _begin_outage(peer, text))
    else:
        _log_failure(recorder.log, error_type, text, ShareError.exit_code)
        recorder.store_outcome("failed", text, ShareError(text))


@contextmanager
def recording_hang(peer: LocalPeer) -> Iterator[None]:
    """Have a peer's watchdog, if it has one, call `record_hang` during the block."""
    if not isinstance(share := peer.raw_share, WatchdogShare):
        yield
        return
    previous_callback, share.on_fatal_stall = share.on_fatal_stall, partial(record_hang, peer)
    try:
        yield
    finally:
        share.on_fatal_stall = previous_callback


def record_hang(peer: LocalPeer, text: str) -> None:
    """Report a hung shared folder from the watchdog thread, just before the process exits."""
    if peer.folder is None:
        return
    report_stoppage(find_host_folder(peer.folder) or peer.folder, text)
    try:  # A connection belongs to the thread that opened it.
        with closing(open_home(os.path.join(peer.folder, DATABASE_FILE))) as home:
            if not (peer.is_resident and home.problems.get_outage()):  # A service says it once.
                record_failed_tick(replace(peer, home=home), STALLED, text)
            start_chat_if_needed(replace(peer, home=home))
    except HomeError:
        log = PeerLog(peer.folder, peer.name, peer.clock)
        _log_failure(log, STALLED, text, ShareError.exit_code)


def _begin_outage(peer: LocalPeer, text: str) -> None:
    peer.home.problems.record_outage(peer.clock.wall_ms(), _escape_surrogates(text))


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


class TickRecorder:
    """A context manager that logs and stores the outcome of a tick."""

    def __init__(self, peer: LocalPeer, report: TickReport, *, is_retry: bool = False) -> None:
        self.peer = peer
        self._report = report
        self.log = PeerLog(peer.folder, peer.name, peer.clock)
        self._is_retry = is_retry
        self._started_ms = 0
        self._hang_recording = ExitStack()

    def __enter__(self) -> Self:
        self._started_ms = self.peer.clock.monotonic_ms()
        if not self._is_retry:
            self._hang_recording.enter_context(recording_hang(self.peer))
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._is_retry and isinstance(error, ShareError):
            return
        self._hang_recording.close()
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
        log_problems(self.peer, tick_number, report.problems)


def log_problems(peer: LocalPeer, tick_number: int, problems: list[str]) -> None:
    """Log the problems of a tick, up to `MAX_LOGGED_PROBLEMS`."""
    log = PeerLog(peer.folder, peer.name, peer.clock)
    for problem in problems[:MAX_LOGGED_PROBLEMS]:
        log.write("warning", "problem", tick=tick_number, text=problem)
    if (omitted := len(problems) - MAX_LOGGED_PROBLEMS) > 0:
        log.write("warning", "problem", tick=tick_number, text=f"and {omitted} more problems")


def _escape_surrogates(text: str) -> str:
    """Escape the surrogates from non-UTF-8 paths, which cannot be stored."""
    return text.encode(errors="backslashreplace").decode()
