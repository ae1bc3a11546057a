"""Tests of how the daemon records a shared-folder outage and the recovery from it."""

from __future__ import annotations

import json
import os
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.bus.health.log import LogEntry
from peer.home.config.settings import ScheduleSettings, Settings
from peer.home.local_peer import LocalPeer
from peer.home.shared_folder import WatchdogShare
from peer.home.tick_report import TickReport
from peer.interfaces.views.status import build_status
from peer.service.daemon.bootstrap import run_daemon
from peer.service.daemon.supervisor import DaemonSpec, Supervisor
from peer.service.tick import phases
from peer.service.tick.recorder import record_hang
from peer.service.tick.runner import run_monitored_tick
from soma_protocol.errors import HomeError, ShareDeniedError, ShareError
from tests.support import homes
from tests.support.daemon_loop import MINUTE_MS, LoopHarness, set_local_time
from tests.support.logs import read_log
from tests.support.network import FolderNetwork

CRON = "*/10 * * * *"


@pytest.fixture
def network(tmp_path: Path) -> Iterator[FolderNetwork]:
    created = FolderNetwork(tmp_path)
    set_local_time(created, "2026-11-21T06:55:00")
    created.run_rounds(2)
    set_local_time(created, "2026-11-21T07:01:00")
    yield created
    created.close()


def make_share_mover(network: FolderNetwork, *, back: bool = False) -> Callable[[], None]:
    names = [network.share, f"{network.share}.away"]
    return lambda: os.rename(*(names[::-1] if back else names))


def list_entries(peer: LocalPeer, *events: str) -> list[LogEntry]:
    return [entry for entry in read_log(peer.folder) if entry["event"] in events]


@pytest.mark.integration
def test_shared_folder_outage_is_recorded_as_one_failure(
    network: FolderNetwork,
) -> None:
    """The log and the status agree, and one tick catches up."""
    harness = LoopHarness(network, cron=CRON, scan_interval_ms=2_000)
    core = harness.peer
    harness.actions[12 * MINUTE_MS] = make_share_mover(network)  # 07:13
    harness.actions[35 * MINUTE_MS] = make_share_mover(network, back=True)
    ticks = harness.run_for(34 * MINUTE_MS)
    assert [time_ms // MINUTE_MS for _, time_ms in ticks] == [0, 9]
    assert len(list_entries(core, "failure")) == 1
    assert {entry["exit"] for entry in list_entries(core, "failure")} == {5}
    status = build_status(core)
    assert status.last_tick_result == "failed"
    assert (status.outage_since or "").startswith("2026-11-21T06:13:0")  # UTC
    assert status.outage_error
    ticks = harness.run_for(10 * MINUTE_MS)
    assert [reason for reason, _ in ticks] == ["share", "schedule"]
    assert ticks[1][1] == 39 * MINUTE_MS
    assert build_status(core).outage_since is None
    (outage_s,) = [entry["outage_s"] for entry in list_entries(core, "tick") if "outage_s" in entry]
    assert 22 * 60 <= outage_s <= 24 * 60


@pytest.mark.integration
def test_read_only_shared_folder_records_one_failure_for_all_retries(
    network: FolderNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:

    def refuse(peer: LocalPeer, report: TickReport) -> None:
        raise ShareDeniedError("the shared folder is read-only")

    harness = LoopHarness(network, cron=CRON, scan_interval_ms=2_000)
    harness.actions[5 * MINUTE_MS] = lambda: monkeypatch.setattr(phases, "_start_tick", refuse)
    harness.run_for(30 * MINUTE_MS)  # This covers the slots at 07:10, 07:20 and 07:30.
    assert len(list_entries(harness.peer, "failure")) == 1


def simulate_hang(
    peer: LocalPeer, text: str = "the shared folder has not answered for 60 s"
) -> None:
    """Record a hang from another thread, as the shared folder's watchdog does."""
    thread = threading.Thread(target=record_hang, args=(peer, text))
    thread.start()
    thread.join()


def test_daemon_hang_between_ticks_is_recorded(
    network: FolderNetwork,
) -> None:
    """The watchdog thread opens its own connection to the home."""
    core = network.peers["core"]
    network.tick("core")
    core.settings = Settings(
        schedule=ScheduleSettings(cron=CRON, zone="Europe/Berlin"),
    )
    simulate_hang(core)
    (entry,) = list_entries(core, "failure")
    assert (entry["error"], entry["exit"]) == ("Stalled", 5)
    assert build_status(core).last_tick_result == "failed"
    assert build_status(core).outage_since is not None


def test_hang_is_logged_even_if_home_is_unavailable(
    network: FolderNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_to_open(path: str) -> Any:
        raise HomeError("it is gone")

    monkeypatch.setattr("peer.service.tick.recorder.open_home", fail_to_open)
    simulate_hang(network.peers["core"])
    assert [entry["error"] for entry in list_entries(network.peers["core"], "failure")] == [
        "Stalled"
    ]


def test_daemon_logs_a_shared_folder_hang_between_ticks_but_not_after_the_daemon_exits(
    network: FolderNetwork,
) -> None:
    core = network.peers["core"]
    core.raw_share = share = WatchdogShare(core.raw_share, core.clock)
    calls: list[str] = []

    class HangingWaiter:
        def wait(self, ms: int) -> None:
            calls.append("waited")
            share.on_fatal_stall("the shared folder has not answered")

        def wake(self) -> None:
            """Do nothing, because no thread is waiting."""

    run_daemon(core, share, HangingWaiter(), lambda: bool(calls), lambda event, **fields: None)
    assert calls == ["waited"]
    assert [entry["error"] for entry in list_entries(core, "failure")] == ["Stalled"]
    share.on_fatal_stall("the daemon has exited")
    assert len(list_entries(core, "failure")) == 1


def test_supervisor_passes_kill_reason_to_next_daemon(tmp_path: Path) -> None:
    """The supervisor opens no home, so the next daemon records the reason (RUN-4)."""
    specs: list[dict[str, Any]] = []

    class Process:
        stdin = stdout = None
        pid = 7

        def kill(self) -> None:
            """Do nothing, because the fake process needs no signal."""

        def wait(self) -> int:
            return -9

    class Clock:
        def monotonic_ms(self) -> int:
            return 0

    supervisor = Supervisor(
        [DaemonSpec("core", str(tmp_path), str(tmp_path))],
        lambda spec, fields: None,
        Clock(),  # type: ignore[arg-type]
    )
    (daemon,) = supervisor._daemons
    daemon.was_ready = True

    def start(command: list[str], **_: Any) -> Process:
        specs.append(json.loads(command[-1]))
        return Process()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("peer.service.daemon.supervisor.subprocess.Popen", start)
        patch.setattr(Supervisor, "_read_pipe", lambda *args: None)
        for silent_ms in (61_000, 0):
            supervisor._check_daemon(daemon)
            daemon.silent_ms = silent_ms
            supervisor._check_daemon(daemon)
            supervisor._handle_line(daemon, 7, None)
            daemon.start_at_ms = 0
        supervisor._check_daemon(daemon)
    assert specs[0]["kill_reason"] is None
    assert "61 s" in specs[1]["kill_reason"]
    assert specs[2]["kill_reason"] is None


def test_failed_scheduled_tick_without_daemon_records_outage(network: FolderNetwork) -> None:

    core = network.peers["core"]
    make_share_mover(network)()
    for _ in range(2):  # Each iteration is one scheduled run.
        with pytest.raises(ShareError):
            run_monitored_tick(core)
        network.clock.advance(MINUTE_MS)
    outage = homes.get_outage(core)
    assert outage is not None
    assert len(list_entries(core, "failure")) == 2
    make_share_mover(network, back=True)()
    run_monitored_tick(core)
    assert homes.get_outage(core) is None
