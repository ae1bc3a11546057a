"""A tick with everything around it: log, numbers, textfile, and the addresses that watch over it.

Rules: `peer tick` and `peer run` come here, and nothing of this can make a tick fail, or hold it up
for longer than `ping.timeout_s`. What goes wrong here is a warning in the log. Files are written
under the tick lock, so that two processes of one identity do not meet; addresses are called beside
the tick and waited for after it. That the folder of a link is away is told to nobody, since it may
lie on a stick: `peer link` says since when.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from types import TracebackType
from typing import TYPE_CHECKING, Literal, Self

from peer.core import lock
from peer.core.clock import Clock
from peer.core.context import Context
from peer.core.settings import Settings
from peer.core.settings_recovery import load_settings_leniently
from peer.core.shared_folder import WatchdogShare, _ignore_message
from peer.core.tick_report import TickReport
from peer.health.log import PeerLog
from peer.storage import Home, open_home, outages, statistics
from peer.storage.paths import DATABASE_FILE
from peer.tick.phases import run_locked_tick
from soma_protocol.errors import HomeError, ShareError, ShareUnavailableError, SomaError

if TYPE_CHECKING:
    from peer.health.dead_mans_switch import Ping

PingEvent = Literal["start", "success", "failure"]
MAX_LOGGED_PROBLEMS = 100
STALLED = "Stalled"
COUNTER_NAMES = ("received", "processed", "quarantined", "delivered", "published")


def run_monitored_tick(peer: Context, *, wait: bool = True, is_retry: bool = False) -> TickReport:
    """`peer.tick.phases.run_tick`, told to whoever watches; returns and raises what that does.

    With `wait` False calls of addresses may go on for some seconds after the return, which a
    process that stays can afford. `again`: a try in an outage that is known; that the shared folder
    still cannot be used is told to nobody.
    """
    report = TickReport(peer.name)
    watchers = Monitors(peer.folder, peer.name, peer.settings, peer.clock)
    try:
        with lock.try_acquire(peer.folder) as mine:
            if mine:
                with _TickRecorder(peer, report, watchers, is_retry=is_retry):
                    run_locked_tick(peer, report)
            else:
                report.state = "busy"
                watchers.log.write("debug", "busy")
    finally:
        _start_worker(peer)
        if wait:
            watchers.wait()
    return report


def _start_worker(peer: Context) -> None:
    """Tasks are done by a process of their own, which needs no drive: a tick only starts it."""
    with suppress(HomeError):
        asks = peer.settings.telegram.chat or statistics.has_unfinished_tasks(peer.home.db)
        if peer.folder is not None and asks:
            from peer.tasks.launcher import start_worker

            start_worker(peer)


def record_outage(peer: Context, text: str) -> None:
    """The shared folder failed between two ticks: a warning, and `status` says since when."""
    account = _make_recorder(peer)
    account.monitors.log.write("warning", "away", text=_escape_surrogates(text))
    account.try_write(lambda: _begin_outage(peer, text, reported=False))
    account.write_textfile(locked=False)


def record_failed_tick(peer: Context, error_type: str, text: str, **said: object) -> None:
    """A beat that could not begin because of the shared folder: told as a tick that failed.

    Calls of addresses go on after the return.
    """
    account = _make_recorder(peer)
    account.record_failure(error_type, text, **said)
    account.write_textfile(locked=False)


def record_hang(
    peer: Context,
    text: str,
    should_report: Callable[[Context], bool],
    monitors: Monitors | None = None,
) -> None:
    """The shared folder is frozen and this process will end; said by the thread that ends it.

    `is_news` is asked with a home of this thread's own whether there is anything to tell;
    `watchers` are those of the tick under way, where one is.
    """
    watch = monitors or _make_recorder(peer).monitors
    told = False
    try:
        with closing(_open_second_connection(peer)) as home:
            account = _make_recorder(replace(peer, home=home), watch)
            news = should_report(account.peer)
            told = True
            if news:
                account.record_failure(STALLED, text)
                account.write_textfile(locked=monitors is not None)
    except HomeError:
        if not told:  # at least the log and the address
            watch.report_error(STALLED, text, ShareError.exit_code)
    watch.wait()


def _open_second_connection(peer: Context) -> Home:
    """A connection of this thread's own; HomeError for a peer in memory, which has no second."""
    if peer.folder is None:
        raise HomeError("this home is in memory")
    return open_home(os.path.join(peer.folder, DATABASE_FILE))


def _make_recorder(peer: Context, monitors: Monitors | None = None) -> _TickRecorder:
    """Of a tick that never was."""
    monitors = monitors or Monitors(peer.folder, peer.name, peer.settings, peer.clock)
    return _TickRecorder(peer, TickReport(peer.name), monitors)


def _begin_outage(peer: Context, text: str, *, reported: bool) -> None:
    outages.record_outage(
        peer.home.state, peer.clock.wall_ms(), _escape_surrogates(text), reported=reported
    )


def announce_next_tick(peer: Context) -> None:
    """Let the heartbeats of a tick announce the beat after it; UsageError where none will come.

    Where a resident lives beside this process, what it has announced stands: it beats by that.
    """
    if not lock.is_held(peer.folder, lock.DAEMON_LOCK):
        schedule = peer.settings.schedule
        now = peer.clock.wall_ms()
        peer.next_beat_ms = schedule.announced_interval_ms(peer.address, now)


@contextmanager
def reporting_errors(folder: str, name: str, clock: Clock) -> Iterator[None]:
    """What ends a tick before it can begin is told as well, by the settings that can be read."""
    try:
        yield
    except SomaError as error:
        watchers = Monitors(folder, name, load_settings_leniently(folder, os.environ), clock)
        watchers.report_error(type(error).__name__, _escape_surrogates(str(error)), error.exit_code)
        watchers.wait()
        raise


class Monitors:
    """The log and the addresses of one identity, also for a process that holds no home open."""

    def __init__(self, folder: str | None, name: str, settings: Settings, clock: Clock) -> None:
        self.log = PeerLog(folder, name, settings.log, clock)
        self._ping = settings.ping
        self._last_ping: Ping | None = None

    def ping(self, event: PingEvent, body: str = "") -> None:
        """Call the address of an occasion, where there is one, after those called before."""
        url: str = getattr(self._ping, event)
        if not url:
            return
        from peer.health.dead_mans_switch import Ping

        def tell(what: str) -> None:
            self.log.write("warning", "ping", text=f"ping.{event} failed: {what}")

        self._last_ping = Ping(url, self._ping.timeout_s, tell, body, after=self._last_ping)

    def report_error(self, error_type: str, text: str, exit_code: int, **said: object) -> None:
        """A tick ended without coming to its end: an error in the log, and `ping.failure`."""
        self.log.write("error", "fault", error=error_type, text=text, exit=exit_code, **said)
        self.ping("failure", text)

    def wait(self) -> None:
        """Come back when every call has ended, or has had its time."""
        if self._last_ping is not None:
            self._last_ping.wait()


class _TickRecorder:
    """What is told of a tick when it begins and when it ends in whatever way."""

    def __init__(
        self, peer: Context, report: TickReport, monitors: Monitors, *, is_retry: bool = False
    ) -> None:
        self.peer = peer
        self._report = report
        self.monitors = monitors
        self._is_retry = is_retry
        self._started_ms = 0
        self._previous_hang_callback: Callable[[str], None] = (
            _ignore_message  # of whoever stays between two ticks
        )

    def __enter__(self) -> Self:
        self._started_ms = self.peer.clock.monotonic_ms()
        if self._is_retry:
            return self
        if not self.peer.identity.for_link:  # it may not even begin, and that is no failure
            self.monitors.ping("start")
        if isinstance(self.peer.share, WatchdogShare):
            self._previous_hang_callback = self.peer.share.on_fatal_stall
            self.peer.share.on_fatal_stall = self._on_hang
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._is_retry and isinstance(error, ShareError):
            return
        if isinstance(self.peer.share, WatchdogShare) and not self._is_retry:
            self.peer.share.on_fatal_stall = self._previous_hang_callback
        report = self._report
        text = (
            _escape_surrogates(str(error) or type(error).__name__) if error else report.human or ""
        )
        if self._is_expected(error):
            self.try_write(lambda: _begin_outage(self.peer, text, reported=False))
            return
        result = "halted" if report.state == "paused" else "ok"
        if text:
            result = "failed" if error else "paused"
        took_ms = self.peer.clock.monotonic_ms() - self._started_ms
        outage = self._get_outage()
        self._update_counters(result, text, took_ms, error)
        ended: dict[str, object] = {}
        if outage is not None and error is None:
            ended["away_s"] = max(self.peer.clock.wall_ms() - outage.since_ms, 0) // 1000
        self._log_tick(result, took_ms, **ended)
        if error is not None:
            exit_code: int = getattr(error, "exit_code", 1)
            self.monitors.report_error(type(error).__name__, text, exit_code)
        elif text:
            self.monitors.report_error("HumanNeededError", text, 6)
        self.write_textfile()
        if not text:
            self.monitors.ping("success")

    def record_failure(self, error_type: str, text: str, **said: object) -> None:
        """The shared folder let no tick finish: counted, an error in the log, `ping.failure`.

        The log and the address come first: the home may be held by whoever the shared folder holds.
        """
        text = _escape_surrogates(text)
        if self.peer.identity.for_link:
            self.try_write(lambda: _begin_outage(self.peer, text, reported=False))
            return
        self.monitors.report_error(error_type, text, ShareError.exit_code, **said)
        self._update_counters("failed", text, 0, ShareError(text))

    def _is_expected(self, error: BaseException | None) -> bool:
        return self.peer.identity.for_link and isinstance(error, ShareUnavailableError)

    def _get_outage(self) -> outages.Outage | None:
        try:
            return outages.get_outage(self.peer.home.state)
        except HomeError:
            return None

    def _update_counters(
        self, result: str, text: str, duration_ms: int, error: BaseException | None
    ) -> None:
        """Counters and how it ended, for `status` and `metrics`; can be lost with the power."""
        home = self.peer.home
        report = self._report
        now = self.peer.clock.wall_ms()
        more = {name: int(getattr(report, name)) for name in COUNTER_NAMES}
        more |= {"problems": len(report.problems), f"ticks-{result}": 1}
        ended: dict[str, str | int] = {
            "last_tick_at": now,
            "last_tick_ms": duration_ms,
            "last_tick_result": result,
            "last_tick_fault": text,
        }
        if not text:
            ended["last_success_at"] = now

        def write() -> None:
            statistics.increment_counters(home.state, more)
            home.state.put_all(ended)
            if error is None:
                outages.clear_outage(home.state)
            elif isinstance(error, ShareError):
                _begin_outage(self.peer, text, reported=True)

        self.try_write(write)

    def try_write(self, write: Callable[[], None]) -> None:
        """Write to the home, where that can be done."""
        try:
            with self.peer.home.transaction(durable=False):
                write()
        except HomeError as error:
            self._warn("metrics", f"this tick is not counted: {error}")

    def _log_tick(self, result: str, duration_ms: int, **said: object) -> None:
        report = self._report
        book = self.monitors.log
        counts = {name: getattr(report, name) for name in COUNTER_NAMES}
        try:
            number = self.peer.home.state.get_int("tick")
        except HomeError:
            number = 0
        book.write(
            "info",
            "tick",
            tick=number,
            seq=report.seq,
            result=result,
            took_ms=duration_ms,
            **counts,
            problems=len(report.problems),
            **said,
        )
        for problem in report.problems[:MAX_LOGGED_PROBLEMS]:
            book.write("warning", "problem", tick=number, text=problem)
        if (more := len(report.problems) - MAX_LOGGED_PROBLEMS) > 0:
            book.write("warning", "problem", tick=number, text=f"and {more} more problems")

    def write_textfile(self, *, locked: bool = True) -> None:
        """For a collector; without the tick lock only where it can be had: else a tick does it."""
        if locked or not self.peer.settings.metrics.textfile:
            self._write_textfile()
            return
        try:
            with lock.try_acquire(self.peer.folder) as mine:
                if mine:
                    self._write_textfile()
        except HomeError as error:
            self._warn("metrics", f"metrics.textfile is not written: {error}")

    def _write_textfile(self) -> None:
        path = self.peer.settings.metrics.textfile
        if not path:
            return
        from peer.health.metrics import write_textfile

        try:
            write_textfile(
                self.peer, os.path.join(self.peer.folder or "", os.path.expanduser(path))
            )
        except OSError as error:
            self._warn("metrics", f"metrics.textfile is not written: {error.strerror or error}")
        except HomeError as error:
            self._warn("metrics", f"metrics.textfile is not written: {error}")

    def _warn(self, event: str, text: str) -> None:
        self.monitors.log.write("warning", event, text=text)

    def _on_hang(self, text: str) -> None:
        """The last words of a process that is frozen inside this tick."""
        record_hang(self.peer, text, lambda own: True, self.monitors)


def _escape_surrogates(text: str) -> str:
    """What a path that is not UTF-8 may have brought in cannot be stored."""
    return text.encode(errors="backslashreplace").decode()
