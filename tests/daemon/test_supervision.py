"""The small parts of `peer run`: signs of life, pauses between starts, hints of the system."""

from __future__ import annotations

import errno
import io
import json
import subprocess
import threading
from pathlib import Path
from typing import Any, cast

import pytest

from peer.core.shared_folder import MAX_STALL_MS, WatchdogShare
from peer.daemon.ipc import EXIT_SHARE_HUNG, MAX_NO_PROGRESS_MS, SupervisorPipe
from peer.daemon.supervisor import (
    EXIT_RESTART,
    KILL_TIMEOUT_MS,
    MAX_RESTART_BACKOFF_MS,
    MIN_RESTART_BACKOFF_MS,
    STABLE_UPTIME_MS,
    DaemonSpec,
    Supervisor,
)
from peer.daemon.waiter import EventWaiter
from peer.daemon.watcher import NativeNotifier, NullNotifier
from soma_registry.memory import MemoryShare
from tests.support.network import FakeClock

JOB = DaemonSpec("core", "nowhere", "nowhere")


class Gone:
    """A process that has ended."""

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


def said(out: io.BytesIO) -> list[dict[str, Any]]:
    return [json.loads(line) for line in out.getvalue().splitlines()]


def test_signs_are_given_while_there_is_progress() -> None:
    """RUN-4: each call of the share, and each question whether to go on, is some."""
    clock = FakeClock()
    out = io.BytesIO()
    signs = SupervisorPipe(out, EventWaiter(), clock)
    share = WatchdogShare(MemoryShare(), clock)
    assert signs.check_progress(share)
    clock.advance(MAX_NO_PROGRESS_MS)
    assert signs.check_progress(share)
    assert said(out) == [{"what": "sign"}]
    share.list_names("", 9)
    assert signs.check_progress(share)
    clock.advance(MAX_NO_PROGRESS_MS)
    assert not signs.should_stop()
    assert signs.check_progress(share)
    assert said(out) == [{"what": "sign"}] * 3


def test_a_frozen_share_ends_the_process() -> None:
    """RUN-4, TICK-6: and what it hung in is told."""
    clock = FakeClock()
    out = io.BytesIO()
    ended = list[int]()
    signs = SupervisorPipe(out, EventWaiter(), clock)
    share = WatchdogShare(MemoryShare(), clock)

    def hang() -> None:
        clock.advance(MAX_STALL_MS - 1)
        assert signs.check_progress(share, ended.append)
        clock.advance(1)
        assert not signs.check_progress(share, ended.append)

    share.run_operation("list", "orders", hang)
    assert ended == [EXIT_SHARE_HUNG]
    assert said(out)[1:] == [{"what": "frozen", "doing": "list orders", "seconds": 60}]


def test_who_has_nobody_to_talk_to_stops() -> None:
    class Broken(io.BytesIO):
        def flush(self) -> None:
            raise BrokenPipeError

    signs = SupervisorPipe(Broken(), EventWaiter(), FakeClock())
    signs.emit("sign")
    assert signs.should_stop()


def test_a_line_or_the_end_of_the_orders_stops() -> None:
    """RUN-6: and ends a wait that is under way."""
    for orders in (b"stop\n", b""):
        waiter = EventWaiter()
        signs = SupervisorPipe(io.BytesIO(), waiter, FakeClock())
        signs.listen_for_stop(io.BytesIO(orders))
        waiter.wait(60_000)
        assert signs.should_stop()


def bury(supervisor: Supervisor, code: int) -> int:
    """A worker ended; how long until the next one begins, ms."""
    [worker] = supervisor._daemons
    gone = cast("subprocess.Popen[bytes]", Gone(code))
    worker.process = gone
    supervisor._handle_exit(worker, gone)
    return worker.start_at_ms - supervisor._clock.monotonic_ms()


def test_pauses_grow_and_begin_anew_after_a_sound_life() -> None:
    """RUN-4: a worker that dies again and again costs little, and is told of once."""
    clock = FakeClock()
    heard = list[dict[str, Any]]()
    supervisor = Supervisor([JOB], lambda job, facts: heard.append(facts), clock)
    [worker] = supervisor._daemons
    worker.was_ready = True
    worker.started_ms = clock.monotonic_ms()
    pauses = [bury(supervisor, 1) for _ in range(12)]
    assert pauses == [min(MIN_RESTART_BACKOFF_MS << n, MAX_RESTART_BACKOFF_MS) for n in range(12)]
    assert [facts["what"] for facts in heard] == ["ended"]
    clock.advance(STABLE_UPTIME_MS)
    assert bury(supervisor, 1) == MIN_RESTART_BACKOFF_MS
    assert bury(supervisor, EXIT_RESTART) == 0


def test_what_never_lived_ends_it() -> None:
    """A wrong setting is no reason to try for ever; a killed start is."""
    clock = FakeClock()
    supervisor = Supervisor([JOB], lambda job, facts: None, clock)
    [worker] = supervisor._daemons
    worker.killed_ms = clock.monotonic_ms()
    bury(supervisor, -9)
    assert worker.exit_code is None
    worker.killed_ms = None
    bury(supervisor, 2)
    assert worker.exit_code == 2


def test_no_second_worker_begins_beside_one_that_the_kernel_holds() -> None:
    """RUN-4: it is killed once, told of once, and waited for."""
    clock = FakeClock()
    heard = list[str]()
    supervisor = Supervisor(
        [JOB], lambda job, facts: heard.append(facts["what"]), clock, command=["/nowhere"]
    )
    [worker] = supervisor._daemons
    gone = Gone(0)
    worker.process = cast("subprocess.Popen[bytes]", gone)
    worker.silent_ms = 60_000
    for _ in range(9):
        supervisor._check_daemon(worker)
        clock.advance(KILL_TIMEOUT_MS // 2)
    assert (gone.killed, heard) == (1, ["silent", "stuck"])


def test_hints_of_the_system(tmp_path: Path) -> None:
    """RUN-3: a rename into a watched folder, and a folder that vanished and came back."""
    (tmp_path / "inbox").mkdir()
    hinted = threading.Event()
    hints = NativeNotifier(str(tmp_path), hinted.set, lambda what, path, work: work())
    try:
        for _ in range(2):
            hints.watch_folders(["inbox", "not-there"])
            hinted.clear()
            (tmp_path / ".new").write_bytes(b"x")
            (tmp_path / ".new").rename(tmp_path / "inbox" / "message")
            assert hinted.wait(30)
            (tmp_path / "inbox" / "message").unlink()
            (tmp_path / "inbox").rename(tmp_path / "old")
            hints.watch_folders(["inbox"])
            (tmp_path / "inbox").mkdir()
            if (tmp_path / "old").exists():
                (tmp_path / "old").rmdir()
        hints.watch_folders([])
    finally:
        hints.close()
    NullNotifier().watch_folders(["inbox"])
    NullNotifier().close()


def test_a_system_without_watches_left_is_told_of(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RUN-8: editors and containers may have taken them all; a missing folder is no news."""
    (tmp_path / "inbox").mkdir()
    hints = NativeNotifier(str(tmp_path), lambda: None, lambda what, path, work: work())

    def refuse(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, "inotify watch limit reached")

    try:
        with monkeypatch.context() as patched:
            patched.setattr(hints._observer, "schedule", refuse)
            assert "watch limit reached" in str(hints.watch_folders(["inbox"]))
        assert hints.watch_folders(["inbox", "not-there"]) is None
    finally:
        hints.close()


@pytest.mark.parametrize("seconds", [0.0, 60.0])
def test_a_wait_that_is_ended_before_it_began(seconds: float) -> None:
    waiter = EventWaiter()
    waiter.wake()
    waiter.wait(round(seconds * 1000))
