"""Tests for the log, counters and pings of a tick, none of which may make it fail."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from peer.core import lock
from peer.core.config.settings import LogSettings, PingSettings, Settings
from peer.core.local_peer import LocalPeer
from peer.core.shared_folder import start_watchdog
from peer.core.tick_report import TickReport
from peer.health.log import LogEntry, read_recent_entries
from peer.storage import state_keys
from peer.tick import phases
from peer.tick.runner import MAX_LOGGED_PROBLEMS, run_monitored_tick
from soma_protocol.errors import ShareError
from tests.support import homes
from tests.support.network import FolderNetwork
from tests.support.servers.ping_server import (
    PingServer,
    bypass_proxy,
    ping_server,
    serve_without_responding,
)

__all__ = ["bypass_proxy", "ping_server"]  # fixtures


@pytest.fixture
def network(tmp_path: Path) -> Iterator[FolderNetwork]:
    network = FolderNetwork(tmp_path)
    yield network
    network.close()


def read_log(peer: LocalPeer, level: str = "debug") -> list[LogEntry]:
    return read_recent_entries(str(peer.folder), 1_000, level)


def configure_pings(peer: LocalPeer, url: str, timeout_s: int = 5) -> LocalPeer:
    """Point all of the peer's ping URLs at one server and return the peer."""
    ping = PingSettings(
        start=f"{url}/start",
        success=f"{url}/success",
        failure=f"{url}/failure",
        timeout_s=timeout_s,
    )
    peer.settings = Settings(ping=ping)
    return peer


def test_tick_logs_one_entry_with_its_counters(network: FolderNetwork) -> None:
    core = network.peers["core"]
    run_monitored_tick(core)
    (entry,) = read_log(core)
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

    def troubled(peer: LocalPeer, report: TickReport, *, is_alone: bool) -> None:
        report.problems += [f"problem {index}" for index in range(MAX_LOGGED_PROBLEMS + 5)]

    monkeypatch.setattr(phases, "_run_phases", troubled)
    run_monitored_tick(core)
    texts = [entry["text"] for entry in read_log(core, "warning")]
    assert texts[0] == "problem 0"
    assert len(texts) == MAX_LOGGED_PROBLEMS + 1
    assert "5 more" in texts[-1]


def test_error_that_aborts_tick_is_logged_stored_and_raised(network: FolderNetwork) -> None:
    core = network.peers["core"]
    network.run_rounds()
    os.rename(network.share, f"{network.share}.away")
    with pytest.raises(ShareError):
        run_monitored_tick(core)
    *_, entry = read_log(core, "error")
    assert (entry["event"], entry["exit"]) == ("failure", 5)
    assert entry["text"]
    assert read_log(core, "info")[-2]["result"] == "failed"
    assert homes.get_value(core, state_keys.LAST_TICK_ERROR) == entry["text"]
    os.rename(f"{network.share}.away", network.share)
    run_monitored_tick(core)
    assert homes.get_value(core, state_keys.LAST_TICK_ERROR) == ""
    assert len(read_log(core, "error")) == 1


def test_unexpected_tick_exception_is_logged_sent_to_monitoring_url_and_reraised(
    network: FolderNetwork, monkeypatch: pytest.MonkeyPatch, ping_server: PingServer
) -> None:
    core = configure_pings(network.peers["core"], ping_server.url)

    def broken(peer: LocalPeer, report: TickReport, *, is_alone: bool) -> None:
        raise ValueError("a bug \udc80")

    monkeypatch.setattr(phases, "_run_phases", broken)
    with pytest.raises(ValueError, match="a bug"):
        run_monitored_tick(core)
    (entry,) = read_log(core, "error")
    assert (entry["error"], entry["text"]) == ("ValueError", "a bug \\udc80")
    assert ping_server.requests[-1] == ("POST", "/failure", "a bug \\udc80")


def test_concurrent_tick_reports_busy_without_pinging_monitor_or_updating_counters(
    network: FolderNetwork, ping_server: PingServer
) -> None:
    core = configure_pings(network.peers["core"], ping_server.url)
    core.settings = replace(core.settings, log=LogSettings(level="debug"))
    with lock.try_acquire(core.folder):
        assert run_monitored_tick(core).state == "busy"
    assert [entry["event"] for entry in read_log(core)] == ["busy"]
    assert ping_server.requests == []


# Pings


def test_successful_tick_pings_start_and_success_urls(
    network: FolderNetwork, ping_server: PingServer
) -> None:
    run_monitored_tick(configure_pings(network.peers["core"], ping_server.url))
    assert ping_server.requests == [("GET", "/start", ""), ("GET", "/success", "")]


def test_failed_tick_posts_error_text_to_failure_url(
    network: FolderNetwork, ping_server: PingServer
) -> None:
    core = configure_pings(network.peers["core"], ping_server.url)
    os.rename(network.share, f"{network.share}.away")
    with pytest.raises(ShareError) as raised:
        run_monitored_tick(core)
    assert ping_server.requests == [
        ("GET", "/start", ""),
        ("POST", "/failure", str(raised.value)[:1000]),
    ]


def test_paused_peer_pings_failure_url_instead_of_success(
    network: FolderNetwork, ping_server: PingServer
) -> None:
    core = configure_pings(network.peers["core"], ping_server.url)
    homes.pause_peer(core, "heartbeat 9 is signed by my key")
    assert run_monitored_tick(core).required_action is not None
    assert [path for _, path, _ in ping_server.requests] == ["/start", "/failure"]
    assert "heartbeat 9" in ping_server.requests[1][2]


def test_failed_or_hanging_ping_is_logged_without_its_url(
    network: FolderNetwork, ping_server: PingServer
) -> None:
    core = configure_pings(network.peers["core"], f"{ping_server.url}/500")
    assert run_monitored_tick(core).state == "idle"
    with serve_without_responding() as url:
        core.settings = Settings(ping=PingSettings(success=url, timeout_s=1))
        assert run_monitored_tick(core).state == "idle"
    texts = [entry["text"] for entry in read_log(core, "warning")]
    assert texts == [
        "ping.start failed: the server returned HTTP 500",
        "ping.success failed: the server returned HTTP 500",
        "ping.success failed: no response within 1 s",
    ]
    raw = (Path(network.folder("core")) / "log" / "peer.jsonl").read_text()
    assert "127.0.0.1" not in raw
    assert "secret" not in raw


def test_tick_with_wait_false_returns_before_ping_finishes(network: FolderNetwork) -> None:
    with serve_without_responding() as url:
        core = network.peers["core"]
        core.settings = Settings(ping=PingSettings(success=url, timeout_s=1))
        run_monitored_tick(core, wait=False)
        assert read_log(core, "warning") == []  # The ping is still in progress.


# Monitoring failures


def test_full_disk_for_log_does_not_fail_the_tick(
    network: FolderNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    core = network.peers["core"]

    def full(descriptor: int, data: bytes) -> int:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("peer.health.log.os.write", full)
    # Skip the phases, because the shared folder uses the same patched functions.
    monkeypatch.setattr(phases, "_run_phases", lambda peer, report, is_alone: None)
    assert run_monitored_tick(core).state == "idle"


def test_tick_with_read_only_home_raises_and_logs_the_error(network: FolderNetwork) -> None:
    core = network.peers["core"]
    network.run_rounds()
    homes.forbid_writing(core)
    with pytest.raises(Exception, match=r"readonly|cannot be written"):
        run_monitored_tick(core)
    assert [entry["event"] for entry in read_log(core)][-3:] == ["outcome", "tick", "failure"]


def test_hung_shared_folder_is_logged_and_pinged_only_during_a_tick(
    network: FolderNetwork, monkeypatch: pytest.MonkeyPatch, ping_server: PingServer
) -> None:
    core = configure_pings(network.peers["core"], ping_server.url)
    core.raw_share = watched = start_watchdog(core.raw_share, core.clock)

    def frozen(peer: LocalPeer, report: TickReport, *, is_alone: bool) -> None:
        watched.on_fatal_stall("the shared folder has not answered for 60 s (list peers)")

    monkeypatch.setattr(phases, "_run_phases", frozen)
    run_monitored_tick(core)
    (entry,) = read_log(core, "error")
    assert entry["error"] == "Stalled"
    assert "60 s (list peers)" in entry["text"]
    assert ("POST", "/failure", entry["text"]) in ping_server.requests
    watched.on_fatal_stall("a stall outside a tick")
    assert len(read_log(core, "error")) == 1


HUNG_TICK_SCRIPT = """
import sys, threading
from peer.core import shared_folder
from peer.storage.paths import select_identity
from peer.tick.runner import run_monitored_tick
from peer.core.config.settings import PingSettings, Settings
from peer.core.local_peer import open_peer
from soma_registry.folder import FolderShare

shared_folder.MAX_STALL_MS = 300
FolderShare.read = lambda *args: threading.Event().wait()
peer = open_peer(*select_identity(sys.argv[1], "peers", "core", None), watchdog=True)
peer.settings = Settings(ping=PingSettings(failure=sys.argv[2]))
run_monitored_tick(peer)
"""


@pytest.mark.integration
def test_process_with_hung_shared_folder_logs_and_pings_before_exiting(
    network: FolderNetwork, ping_server: PingServer
) -> None:
    result = subprocess.run(
        [sys.executable, "-c", HUNG_TICK_SCRIPT, network.home, f"{ping_server.url}/failure"],
        capture_output=True,
        text=True,
        timeout=60,
        cwd=Path(__file__).resolve().parents[2],
    )
    assert result.returncode == 5, result.stderr
    (entry,) = read_log(network.peers["core"], "error")
    assert (entry["error"], entry["exit"]) == ("Stalled", 5)
    assert entry["text"] in result.stderr
    assert ping_server.requests == [("POST", "/failure", entry["text"])]
    # The next tick succeeds once the folder responds again.
    assert run_monitored_tick(network.peers["core"]).state == "idle"
