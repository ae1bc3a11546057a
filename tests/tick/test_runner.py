"""What is told of a tick: log lines, counters, calls of addresses; and that none can fail it."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from peer.core import lock
from peer.core.context import Context
from peer.core.settings import LogSettings, MetricsSettings, PingSettings, Settings
from peer.core.shared_folder import start_watchdog
from peer.core.tick_report import TickReport
from peer.health.log import LogEntry, read_recent_entries
from peer.tick import phases
from peer.tick.runner import MAX_LOGGED_PROBLEMS, run_monitored_tick
from soma_protocol.errors import ShareError
from tests.health.test_dead_mans_switch import Server, hanging, serving, unproxied
from tests.support import homes
from tests.support.network import FolderNetwork

__all__ = ["serving", "unproxied"]  # fixtures


@pytest.fixture
def network(tmp_path: Path) -> Iterator[FolderNetwork]:
    made = FolderNetwork(tmp_path)
    yield made
    made.close()


def log(peer: Context, level: str = "debug") -> list[LogEntry]:
    return read_recent_entries(str(peer.folder), 1_000, level)


def pinged(peer: Context, url: str, timeout_s: int = 5) -> Context:
    """The peer with all addresses at a server."""
    ping = PingSettings(
        start=f"{url}/start",
        success=f"{url}/success",
        failure=f"{url}/failure",
        timeout_s=timeout_s,
    )
    peer.settings = Settings(ping=ping)
    return peer


def test_a_tick_notes_one_line_with_its_counts(network: FolderNetwork) -> None:
    core = network.peers["core"]
    run_monitored_tick(core)
    (entry,) = log(core)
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
            "took_ms": 0,
        }.items()
    )


def test_each_problem_is_a_warning_and_there_is_an_end_to_them(
    network: FolderNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    core = network.peers["core"]

    def troubled(peer: Context, report: TickReport) -> None:
        report.problems += [f"problem {n}" for n in range(MAX_LOGGED_PROBLEMS + 5)]

    monkeypatch.setattr(phases, "_session", troubled)
    run_monitored_tick(core)
    texts = [entry["text"] for entry in log(core, "warning")]
    assert texts[0] == "problem 0"
    assert len(texts) == MAX_LOGGED_PROBLEMS + 1
    assert texts[-1] == "and 5 more problems"
    assert homes.get_counter(core, "problems") == MAX_LOGGED_PROBLEMS + 5


def test_a_fault_that_ends_a_tick_is_an_error_and_is_raised(network: FolderNetwork) -> None:
    core = network.peers["core"]
    network.run_rounds()
    os.rename(network.share, f"{network.share}.away")
    with pytest.raises(ShareError):
        run_monitored_tick(core)
    *_, entry = log(core, "error")
    assert (entry["event"], entry["exit"]) == ("fault", 5)
    assert entry["text"]
    assert log(core, "info")[-2]["result"] == "failed"
    assert homes.get_text(core, "last_tick_fault") == entry["text"]
    os.rename(f"{network.share}.away", network.share)
    run_monitored_tick(core)
    assert homes.get_text(core, "last_tick_fault") == ""
    assert len(log(core, "error")) == 1


def test_a_mistake_of_ours_is_told_too_and_stays_one(
    network: FolderNetwork, monkeypatch: pytest.MonkeyPatch, serving: Server
) -> None:
    core = pinged(network.peers["core"], serving.url)

    def broken(peer: Context, report: TickReport) -> None:
        raise ValueError("a bug \udc80")

    monkeypatch.setattr(phases, "_session", broken)
    with pytest.raises(ValueError, match="a bug"):
        run_monitored_tick(core)
    (entry,) = log(core, "error")
    assert (entry["error"], entry["text"]) == ("ValueError", "a bug \\udc80")
    assert serving.seen[-1] == ("POST", "/failure", "a bug \\udc80")


def test_a_tick_beside_another_is_told_to_nobody(network: FolderNetwork, serving: Server) -> None:
    core = pinged(network.peers["core"], serving.url)
    core.settings = replace(core.settings, log=LogSettings(level="debug"))
    with lock.try_acquire(core.folder):
        assert run_monitored_tick(core).state == "busy"
    assert [entry["event"] for entry in log(core)] == ["busy"]
    assert serving.seen == []
    assert homes.get_counter(core, "ticks-ok") == 0


# ------------------------------------------------------------------------------- addresses


def test_addresses_hear_the_start_and_the_success(network: FolderNetwork, serving: Server) -> None:
    run_monitored_tick(pinged(network.peers["core"], serving.url))
    assert serving.seen == [("GET", "/start", ""), ("GET", "/success", "")]


def test_addresses_hear_a_failure_with_its_reason(network: FolderNetwork, serving: Server) -> None:
    core = pinged(network.peers["core"], serving.url)
    os.rename(network.share, f"{network.share}.away")
    with pytest.raises(ShareError) as raised:
        run_monitored_tick(core)
    assert serving.seen == [("GET", "/start", ""), ("POST", "/failure", str(raised.value)[:1000])]


def test_who_needs_a_human_has_not_succeeded(network: FolderNetwork, serving: Server) -> None:
    core = pinged(network.peers["core"], serving.url)
    homes.pause_peer(core, "heartbeat 9 is signed by my key")
    assert run_monitored_tick(core).human is not None
    assert [path for _, path, _ in serving.seen] == ["/start", "/failure"]
    assert "heartbeat 9" in serving.seen[1][2]
    assert homes.get_counter(core, "ticks-paused") == 1


def test_addresses_that_fail_or_hang_are_warnings_without_the_address(
    network: FolderNetwork, serving: Server
) -> None:
    core = pinged(network.peers["core"], f"{serving.url}/500")
    assert run_monitored_tick(core).state == "idle"
    with hanging() as url:
        core.settings = Settings(ping=PingSettings(success=url, timeout_s=1))
        assert run_monitored_tick(core).state == "idle"
    texts = [entry["text"] for entry in log(core, "warning")]
    assert texts == [
        "ping.start failed: the answer was 500",
        "ping.success failed: the answer was 500",
        "ping.success failed: no answer within 1 s",
    ]
    raw = (Path(network.folder("core")) / "log" / "peer.jsonl").read_text()
    assert "127.0.0.1" not in raw
    assert "secret" not in raw


def test_a_process_that_stays_need_not_wait(network: FolderNetwork) -> None:
    with hanging() as url:
        core = network.peers["core"]
        core.settings = Settings(ping=PingSettings(success=url, timeout_s=1))
        run_monitored_tick(core, wait=False)
        assert log(core, "warning") == []  # the call is still under way


# ------------------------------------------------------- nothing around a tick can fail it


def test_a_full_disk_around_a_tick_ends_nothing(
    network: FolderNetwork, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    core = network.peers["core"]
    core.settings = Settings(metrics=MetricsSettings(textfile=str(tmp_path / "core.prom")))

    def full(descriptor: int, data: bytes) -> int:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("peer.health.log.os.write", full)
    monkeypatch.setattr("peer.health.metrics.os.fsync", lambda descriptor: full(descriptor, b""))
    # The share goes on as it is: it has the same functions under its own names.
    monkeypatch.setattr(phases, "_session", lambda peer, report: None)
    assert run_monitored_tick(core).state == "idle"
    assert not (tmp_path / "core.prom").exists()


def test_a_home_that_cannot_be_written_does_not_hide_why(network: FolderNetwork) -> None:
    core = network.peers["core"]
    network.run_rounds()
    homes.forbid_writing(core)
    core.settings = Settings(metrics=MetricsSettings(textfile="core.prom"))
    with pytest.raises(Exception, match=r"readonly|cannot be written"):
        run_monitored_tick(core)
    assert [e["event"] for e in log(core)][-3:] == ["metrics", "tick", "fault"]


def test_a_frozen_share_is_told_before_the_process_ends_itself(
    network: FolderNetwork, monkeypatch: pytest.MonkeyPatch, serving: Server
) -> None:
    core = pinged(network.peers["core"], serving.url)
    core.share = watched = start_watchdog(core.share, core.clock)

    def frozen(peer: Context, report: TickReport) -> None:
        watched.on_fatal_stall("the shared folder has not answered for 60 s (list peers)")

    monkeypatch.setattr(phases, "_session", frozen)
    run_monitored_tick(core)
    (entry,) = log(core, "error")
    assert entry["error"] == "Stalled"
    assert "60 s (list peers)" in entry["text"]
    assert ("POST", "/failure", entry["text"]) in serving.seen
    watched.on_fatal_stall("nobody ticks any more")
    assert len(log(core, "error")) == 1


FROZEN = """
import sys, threading
from peer.core import share
from peer.storage.paths import choose
from peer.tick.runner import monitored_tick
from peer.core.settings import Ping, Settings
from peer.core.context import open_peer
from soma_registry.folder import FolderShare

share.stalled_ms_max = 300
FolderShare.read = lambda *words: threading.Event().wait()
peer = open_peer(*choose(sys.argv[1], "peers", "core", None), watched=True)
peer.settings = Settings(ping=Ping(failure=sys.argv[2]))
monitored_tick(peer)
"""


def test_a_process_that_a_frozen_share_ends_leaves_word(
    network: FolderNetwork, serving: Server
) -> None:
    done = subprocess.run(
        [sys.executable, "-c", FROZEN, network.home, f"{serving.url}/failure"],
        capture_output=True,
        text=True,
        timeout=60,
        cwd=Path(__file__).resolve().parents[2],
    )
    assert done.returncode == 5, done.stderr
    (entry,) = log(network.peers["core"], "error")
    assert (entry["error"], entry["exit"]) == ("Stalled", 5)
    assert entry["text"] in done.stderr
    assert serving.seen == [("POST", "/failure", entry["text"])]
    # And the next tick, over a share that answers, goes on.
    assert run_monitored_tick(network.peers["core"]).state == "idle"
