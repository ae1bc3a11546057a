"""Tests for the log and the stored outcome of a tick, neither of which may make it fail."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from peer.bus.health.log import LogEntry
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.shared_folder import start_watchdog
from peer.home.storage import state_keys
from peer.home.tick_report import TickReport
from peer.service.tick import phases
from peer.service.tick.recorder import MAX_LOGGED_PROBLEMS
from peer.service.tick.runner import run_monitored_tick
from soma_protocol.errors import ShareError
from tests.support import homes
from tests.support.logs import read_log
from tests.support.network import FolderNetwork


@pytest.fixture
def network(tmp_path: Path) -> Iterator[FolderNetwork]:
    network = FolderNetwork(tmp_path)
    yield network
    network.close()


def list_entries(peer: LocalPeer, level: str = "info") -> list[LogEntry]:
    return read_log(peer.folder, level)


def test_tick_logs_one_entry_with_its_counters(network: FolderNetwork) -> None:
    core = network.peers["core"]
    run_monitored_tick(core)
    (entry,) = list_entries(core)
    assert (
        entry.items()
        >= {
            "level": "info",
            "event": "tick",
            "peer": "core",
            "tick": 1,
            "seq": 1,
            "result": "ok",
            "received": 0,
            "processed": 0,
            "quarantined": 0,
            "delivered": 0,
            "published": 0,
            "problems": 0,
            "duration_ms": 0,
        }.items()
    )


def test_tick_logs_only_a_limited_number_of_its_problems_as_warnings(
    network: FolderNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    core = network.peers["core"]

    def troubled(peer: LocalPeer, report: TickReport) -> None:
        report.problems += [f"problem {index}" for index in range(MAX_LOGGED_PROBLEMS + 5)]

    monkeypatch.setattr(phases, "_start_tick", troubled)
    run_monitored_tick(core)
    texts = [entry["text"] for entry in list_entries(core, "warning")]
    assert texts[0] == "problem 0"
    assert len(texts) == MAX_LOGGED_PROBLEMS + 1
    assert "5 more" in texts[-1]


def test_error_that_aborts_tick_is_logged_stored_and_raised(network: FolderNetwork) -> None:
    core = network.peers["core"]
    network.run_rounds()
    os.rename(network.share, f"{network.share}.away")
    with pytest.raises(ShareError):
        run_monitored_tick(core)
    *_, entry = list_entries(core, "error")
    assert (entry["event"], entry["exit"]) == ("failure", 5)
    assert entry["text"]
    assert list_entries(core, "info")[-2]["result"] == "failed"
    assert homes.get_value(core, state_keys.LAST_TICK_ERROR) == entry["text"]
    os.rename(f"{network.share}.away", network.share)
    run_monitored_tick(core)
    assert homes.get_value(core, state_keys.LAST_TICK_ERROR) == ""
    assert len(list_entries(core, "error")) == 1


def test_unexpected_tick_exception_is_logged_and_reraised(
    network: FolderNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    core = network.peers["core"]

    def broken(peer: LocalPeer, report: TickReport) -> None:
        raise ValueError("a bug \udc80")

    monkeypatch.setattr(phases, "_start_tick", broken)
    with pytest.raises(ValueError, match="a bug"):
        run_monitored_tick(core)
    (entry,) = list_entries(core, "error")
    assert (entry["error"], entry["text"]) == ("ValueError", "a bug \\udc80")


def test_concurrent_tick_reports_busy_and_logs_nothing(network: FolderNetwork) -> None:
    core = network.peers["core"]
    with lock.try_acquire(core.folder):
        assert run_monitored_tick(core).state == "busy"
    assert list_entries(core) == []


def test_paused_peer_logs_a_failure(network: FolderNetwork) -> None:
    core = network.peers["core"]
    homes.pause_peer(core, "heartbeat 9 is signed by my key")
    assert run_monitored_tick(core).required_action is not None
    (entry,) = list_entries(core, "error")
    assert "heartbeat 9" in entry["text"]


# Monitoring failures


def test_full_disk_for_log_does_not_fail_the_tick(
    network: FolderNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    core = network.peers["core"]

    def full(descriptor: int, data: bytes) -> int:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("peer.bus.health.log.os.write", full)
    # Skip the phases, because the shared folder uses the same patched functions.
    monkeypatch.setattr(phases, "_PHASES", ())
    assert run_monitored_tick(core).state == "idle"


def test_tick_with_read_only_home_raises_and_logs_the_error(network: FolderNetwork) -> None:
    core = network.peers["core"]
    network.run_rounds()
    homes.forbid_writing(core)
    with pytest.raises(Exception, match=r"readonly|cannot be written"):
        run_monitored_tick(core)
    assert [entry["event"] for entry in list_entries(core)][-3:] == ["outcome", "tick", "failure"]


def test_hung_shared_folder_is_logged_only_during_a_tick(
    network: FolderNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    core = network.peers["core"]
    core.raw_share = watched = start_watchdog(core.raw_share, core.clock)

    def frozen(peer: LocalPeer, report: TickReport) -> None:
        watched.on_fatal_stall("the shared folder has not answered for 60 s (list peers)")

    monkeypatch.setattr(phases, "_start_tick", frozen)
    run_monitored_tick(core)
    (entry,) = list_entries(core, "error")
    assert entry["error"] == "Stalled"
    assert "60 s (list peers)" in entry["text"]
    watched.on_fatal_stall("a stall outside a tick")
    assert len(list_entries(core, "error")) == 1


HUNG_TICK_SCRIPT = """
import sys, threading
from peer.home import shared_folder
from peer.home.storage.paths import select_identity
from peer.service.tick.runner import run_monitored_tick
from peer.home.local_peer import open_peer
from soma_registry.folder import FolderShare

shared_folder.MAX_STALL_MS = 300
FolderShare.read = lambda *args: threading.Event().wait()
peer = open_peer(*select_identity(sys.argv[1], "peers", "core", None), watchdog=True)
run_monitored_tick(peer)
"""


@pytest.mark.integration
def test_process_with_hung_shared_folder_logs_before_exiting(network: FolderNetwork) -> None:
    result = subprocess.run(
        [sys.executable, "-c", HUNG_TICK_SCRIPT, network.home],
        capture_output=True,
        text=True,
        timeout=60,
        cwd=Path(__file__).resolve().parents[3],
    )
    assert result.returncode == 5, result.stderr
    (entry,) = list_entries(network.peers["core"], "error")
    assert (entry["error"], entry["exit"]) == ("Stalled", 5)
    assert entry["text"] in result.stderr
    # The next tick succeeds once the folder responds again.
    assert run_monitored_tick(network.peers["core"]).state == "idle"
