"""Unit tests of the daemon's keepalives, restart backoff and change notifications."""

from __future__ import annotations

import errno
import io
import json
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any, cast

import pytest

from peer.home.shared_folder import MAX_STALL_MS, WatchdogShare
from peer.service.daemon.ipc import EXIT_SHARE_HUNG, MAX_NO_PROGRESS_MS, SupervisorPipe
from peer.service.daemon.supervisor import (
    EXIT_RESTART,
    KILL_TIMEOUT_MS,
    MAX_RESTART_BACKOFF_MS,
    MIN_RESTART_BACKOFF_MS,
    STABLE_UPTIME_MS,
    DaemonSpec,
    Supervisor,
)
from peer.service.daemon.waiter import EventWaiter
from peer.service.daemon.watcher import NativeNotifier, NullNotifier
from soma_registry.memory import MemoryShare
from tests.support.network import FakeClock

SPEC = DaemonSpec("core", "nowhere", "nowhere")


class ExitedProcess:
    """A fake process that has already exited."""

    pid = 7
    stdin = None
    stdout = None

    def __init__(self, code: int) -> None:
        self.code = code
        self.killed = 0

    def wait(self) -> int:
        return self.code

    def kill(self) -> None:
        self.killed += 1


def read_events(out: io.BytesIO) -> list[dict[str, Any]]:
    return [json.loads(line) for line in out.getvalue().splitlines()]


def test_keepalives_are_sent_only_while_daemon_makes_progress() -> None:
    """Shared-folder operations and stop checks both count as progress (RUN-4)."""
    clock = FakeClock()
    out = io.BytesIO()
    pipe = SupervisorPipe(out, EventWaiter(), clock)
    share = WatchdogShare(MemoryShare(), clock)
    pipe.check_progress(share)
    clock.advance(MAX_NO_PROGRESS_MS)
    pipe.check_progress(share)
    assert read_events(out) == [{"event": "keepalive"}]
    share.list_names("", 9)
    pipe.check_progress(share)
    clock.advance(MAX_NO_PROGRESS_MS)
    assert not pipe.should_stop()
    pipe.check_progress(share)
    assert read_events(out) == [{"event": "keepalive"}] * 3


def test_daemon_exits_and_reports_the_blocked_operation_when_the_shared_folder_hangs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """RUN-4, TICK-5."""
    clock = FakeClock()
    out = io.BytesIO()
    exit_codes = list[object]()
    monkeypatch.setattr("os._exit", sys.exit)
    pipe = SupervisorPipe(out, EventWaiter(), clock)
    share = WatchdogShare(MemoryShare(), clock)

    def hang() -> None:
        clock.advance(MAX_STALL_MS - 1)
        pipe.check_progress(share)
        clock.advance(1)
        with pytest.raises(SystemExit) as exited:
            pipe.check_progress(share)
        exit_codes.append(exited.value.code)

    share.run_operation("list", "orders", hang)
    assert exit_codes == [EXIT_SHARE_HUNG]
    assert read_events(out)[1:] == [{"event": "frozen", "operation": "list orders", "seconds": 60}]


def test_daemon_stops_when_supervisor_pipe_is_broken() -> None:
    class Broken(io.BytesIO):
        def flush(self) -> None:
            raise BrokenPipeError

    pipe = SupervisorPipe(Broken(), EventWaiter(), FakeClock())
    pipe.emit("keepalive")
    assert pipe.should_stop()


def test_line_or_eof_on_stdin_stops_daemon_and_ends_its_wait() -> None:
    for stdin in (b"stop\n", b""):
        waiter = EventWaiter()
        pipe = SupervisorPipe(io.BytesIO(), waiter, FakeClock())
        pipe.listen_for_stop(io.BytesIO(stdin))
        waiter.wait(60_000)
        assert pipe.should_stop()


def simulate_exit(supervisor: Supervisor, code: int) -> int:
    """Simulate a daemon's exit, and return the milliseconds until its restart."""
    [daemon] = supervisor._daemons
    process = cast("subprocess.Popen[bytes]", ExitedProcess(code))
    daemon.process = process
    supervisor._handle_exit(daemon, process)
    return daemon.start_at_ms - supervisor._clock.monotonic_ms()


def test_restart_backoff_doubles_and_resets_after_stable_uptime() -> None:
    """Repeated exits are reported only once (RUN-4)."""
    clock = FakeClock()
    events = list[dict[str, Any]]()
    supervisor = Supervisor([SPEC], lambda spec, fields: events.append(fields), clock)
    [daemon] = supervisor._daemons
    daemon.was_ready = True
    daemon.started_ms = clock.monotonic_ms()
    backoffs = [simulate_exit(supervisor, 1) for _ in range(12)]
    assert backoffs == [
        min(MIN_RESTART_BACKOFF_MS << attempt, MAX_RESTART_BACKOFF_MS) for attempt in range(12)
    ]
    assert [fields["event"] for fields in events] == ["ended"]
    clock.advance(STABLE_UPTIME_MS)
    assert simulate_exit(supervisor, 1) == MIN_RESTART_BACKOFF_MS
    assert simulate_exit(supervisor, EXIT_RESTART) == 0


def test_daemon_that_fails_at_startup_is_not_restarted_unless_killed() -> None:

    clock = FakeClock()
    supervisor = Supervisor([SPEC], lambda spec, fields: None, clock)
    [daemon] = supervisor._daemons
    daemon.killed_ms = clock.monotonic_ms()
    simulate_exit(supervisor, -9)
    assert daemon.exit_code is None
    daemon.killed_ms = None
    simulate_exit(supervisor, 2)
    assert daemon.exit_code == 2


def test_unkillable_daemon_is_reported_once_and_not_replaced(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """RUN-4."""
    monkeypatch.setattr("peer.service.daemon.supervisor.DAEMON_COMMAND", ["/nowhere"])
    clock = FakeClock()
    events = list[str]()
    supervisor = Supervisor([SPEC], lambda spec, fields: events.append(fields["event"]), clock)
    [daemon] = supervisor._daemons
    process = ExitedProcess(0)
    daemon.process = cast("subprocess.Popen[bytes]", process)
    daemon.silent_ms = 60_000
    for _ in range(9):
        supervisor._check_daemon(daemon)
        clock.advance(KILL_TIMEOUT_MS // 2)
    assert (process.killed, events) == (1, ["silent", "stuck"])


def test_file_watcher_sees_files_renamed_into_a_recreated_folder(tmp_path: Path) -> None:
    """RUN-3."""
    (tmp_path / "inbox").mkdir()
    notified = threading.Event()
    notifier = NativeNotifier(str(tmp_path), notified.set, lambda operation, path, work: work())
    try:
        for _ in range(2):
            notifier.watch_folders(["inbox", "not-there"])
            notified.clear()
            (tmp_path / ".new").write_bytes(b"x")
            (tmp_path / ".new").rename(tmp_path / "inbox" / "message")
            assert notified.wait(30)
            (tmp_path / "inbox" / "message").unlink()
            (tmp_path / "inbox").rename(tmp_path / "old")
            notifier.watch_folders(["inbox"])
            (tmp_path / "inbox").mkdir()
            if (tmp_path / "old").exists():
                (tmp_path / "old").rmdir()
        notifier.watch_folders([])
    finally:
        notifier.close()
    NullNotifier().watch_folders(["inbox"])
    NullNotifier().close()


def test_file_watcher_reports_when_the_operating_systems_watch_limit_is_reached(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A missing folder is not an error."""
    (tmp_path / "inbox").mkdir()
    notifier = NativeNotifier(str(tmp_path), lambda: None, lambda operation, path, work: work())

    def refuse(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, "inotify watch limit reached")

    try:
        with monkeypatch.context() as patched:
            patched.setattr(notifier._observer, "schedule", refuse)
            assert "watch limit reached" in str(notifier.watch_folders(["inbox"]))
        assert notifier.watch_folders(["inbox", "not-there"]) is None
    finally:
        notifier.close()


@pytest.mark.parametrize("seconds", [0.0, 60.0])
def test_wake_signal_sent_before_the_daemon_waits_ends_the_wait_immediately(seconds: float) -> None:
    waiter = EventWaiter()
    waiter.wake()
    waiter.wait(round(seconds * 1000))
