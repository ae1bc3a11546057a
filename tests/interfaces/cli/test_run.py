"""End-to-end tests of `peer run` with real processes, signals and folders."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from peer.bus.mail.send import send_items
from peer.home.clock import SystemClock
from peer.home.local_peer import open_peer
from peer.home.storage.paths import select_identity
from peer.platform.processes import is_process_running
from peer.service.daemon.supervisor import (
    DAEMON_COMMAND,
    DaemonSpec,
    Supervisor,
    SupervisorTimeouts,
)
from soma_protocol.messages import Note
from tests.support.daemon_process import DaemonProcess, read_processed_texts, start_daemon
from tests.support.logs import read_log
from tests.support.peer_cli import NAMES, PeerCli, make_network
from tests.support.polling import WAIT_TIMEOUT_S, pause, wait_until

pytestmark = pytest.mark.integration

__all__ = ["start_daemon"]  # A fixture.

SLOW_PACKAGES = {"pydantic", "pydantic_core", "cryptography", "croniter", "watchdog"}


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def test_one_service_runs_all_peers_and_exits_cleanly_on_signal(
    cli: PeerCli, start_daemon: Callable[..., DaemonProcess]
) -> None:
    """RUN-3."""
    core = start_daemon(cli, "--json").wait_until_ready()
    for index in range(3):
        cli("send", "--as", "core", "librarian", f"to you {index}")
        cli("send", "--as", "librarian", "core", f"and back {index}")
    wait_until(
        lambda: (
            len(read_processed_texts(cli, "core"))
            == len(read_processed_texts(cli, "librarian"))
            == 3
        )
    )
    assert read_processed_texts(cli, "librarian") == [f"core: to you {index}" for index in range(3)]
    wait_until(lambda: sum(tick["processed"] for tick in core.ticks) == 6)
    child_pids = core.list_child_pids()
    assert len(child_pids) == 3
    assert core.stop() == 0
    assert not [pid for pid in child_pids if is_process_running(pid)]
    assert {"peer", "seq", "received", "state", "peers", "problems", "at", "trigger"} <= set(
        core.ticks[0]
    )
    assert core.ticks[0]["trigger"] == "start"
    assert core.err.count("\n") == 3, core.err
    assert "Traceback" not in core.err


def test_run_skips_damaged_identity_and_runs_the_others(
    cli: PeerCli, start_daemon: Callable[..., DaemonProcess]
) -> None:
    damaged = cli.get_peer_dir("scout") / "identity.json"
    damaged.write_text("{")
    daemon = start_daemon(cli, "--json")
    wait_until(lambda: {tick["peer"] for tick in daemon.ticks} == {"core", "librarian"})
    assert str(damaged) in daemon.err
    cli("send", "--as", "core", "librarian", "hello")
    wait_until(lambda: read_processed_texts(cli, "librarian") == ["core: hello"])
    assert daemon.stop() == 0


def test_killed_daemon_is_restarted_without_duplicate_processing(
    cli: PeerCli, start_daemon: Callable[..., DaemonProcess]
) -> None:
    """RUN-4, TICK-2."""
    librarian = start_daemon(cli, "--as", "librarian").wait_until_ready()
    for index in range(2):
        cli("send", "--as", "core", "librarian", f"{index}")
        for pid in librarian.list_child_pids():
            os.kill(pid, signal.SIGKILL)
        wait_until(lambda index=index: len(read_processed_texts(cli, "librarian")) == index + 1)  # type: ignore[misc]
    assert read_processed_texts(cli, "librarian") == ["core: 0", "core: 1"]
    assert "restarting it" in librarian.err
    assert librarian.stop() == 0


def test_second_run_is_rejected_until_the_supervisor_is_killed_and_its_daemon_exits(
    cli: PeerCli, start_daemon: Callable[..., DaemonProcess]
) -> None:
    librarian = start_daemon(cli, "--as", "librarian").wait_until_ready()
    assert "`peer run" in cli("run", "--as", "librarian", code=1).stderr
    cli("tick", "--as", "librarian")
    child_pids = librarian.list_child_pids()
    librarian.process.kill()
    librarian.process.wait()
    wait_until(lambda: not any(is_process_running(pid) for pid in child_pids))
    again = start_daemon(cli, "--as", "librarian").wait_until_ready()
    assert again.stop() == 0


def test_run_rejects_invalid_options_and_impossible_schedule(cli: PeerCli) -> None:
    assert "--cron" in cli("run", "--as", "core", "--cron", "every day", code=2).stderr
    cli("run", "--as", "nobody", code=3)
    for name in NAMES:
        (cli.get_peer_dir(name) / "settings.toml").write_text('[schedule]\ncron = "0 3 30 2 *"\n')
    result = cli.run(["run"])
    assert result.exit_code == 2
    assert "0 3 30 2 *" in result.stderr


def test_daemon_applies_changed_schedule_to_next_heartbeat(
    cli: PeerCli, start_daemon: Callable[..., DaemonProcess]
) -> None:
    core = start_daemon(cli, "--as", "core", "--json").wait_until_ready()
    wait_until(lambda: len({tick["peer"] for tick in core.ticks}) == len(NAMES))
    (cli.get_peer_dir("core") / "settings.toml").write_text('[schedule]\ncron = "* * * * *"\n')
    wait_until(lambda: sum(tick["peer"] == "core" for tick in core.ticks) >= 2)
    heartbeat = json.loads((cli.share / "peers/core/heartbeat.json").read_text())["signed"]
    assert heartbeat["next_tick_ms"] == 60_000
    assert core.stop() == 0
    assert "Traceback" not in core.err


def test_manual_tick_keeps_the_heartbeat_interval_announced_by_the_running_daemon(
    cli: PeerCli, start_daemon: Callable[..., DaemonProcess]
) -> None:
    heartbeat = cli.share / "peers/core/heartbeat.json"
    cli.env |= {"PEER_RUN_WATCH": "polling", "PEER_RUN_POLL_S": "3600"}
    core = start_daemon(cli, "--as", "core", "--json", "--cron", "0 9 * * *")
    wait_until(lambda: len({tick["peer"] for tick in core.ticks}) == len(NAMES))
    before = heartbeat.read_bytes()
    for command in ("send librarian hello", "tick"):
        cli(*command.split(), "--as", "core")
        assert json.loads(heartbeat.read_text())["signed"]["next_tick_ms"] >= 24 * 3_600_000
        assert cli("status", "--as", "core", "--json").json["next_tick_s"] > 23 * 3600
    assert heartbeat.read_bytes() != before
    assert core.stop() == 0
    cli("tick", "--as", "core")
    assert json.loads(heartbeat.read_text())["signed"]["next_tick_ms"] == 6 * 3_600_000


def test_daemon_waits_out_missing_shared_folder_without_writing(
    cli: PeerCli, start_daemon: Callable[..., DaemonProcess]
) -> None:
    """The path may also be an empty directory during the outage (RUN-4)."""
    cli.env |= {"PEER_RUN_WATCH": "polling", "PEER_RUN_POLL_S": "1"}
    core = start_daemon(cli, "--as", "core").wait_until_ready()
    moved = cli.base / "elsewhere"
    cli.share.rename(moved)
    wait_until(lambda: "core: the shared folder cannot be used" in core.err)
    pause(3, "a tick would write into the folder")
    assert not cli.share.exists()
    cli.share.mkdir()
    pause(3, "a tick would write into the folder")
    assert list(cli.share.iterdir()) == []
    cli.share.rmdir()
    moved.rename(cli.share)
    cli("send", "--as", "scout", "core", "hello")
    wait_until(lambda: read_processed_texts(cli, "core") == ["scout: hello"])
    wait_until(lambda: "working again" in core.err)
    assert core.err.count("core: the shared folder cannot be used") == 1, core.err
    assert core.stop() == 0


def test_daemon_resumes_watching_for_files_after_shared_folder_is_replaced(
    cli: PeerCli, start_daemon: Callable[..., DaemonProcess]
) -> None:
    """RUN-3, RUN-4."""
    cli.env["PEER_RUN_WATCH"] = "native"
    core = start_daemon(cli, "--as", "core", "--json").wait_until_ready()
    wait_until(lambda: len({tick["peer"] for tick in core.ticks}) == len(NAMES))
    cli.share.rename(cli.base / "elsewhere")
    pause(0.2, "the folder is missing for a moment")
    subprocess.run(["cp", "-a", cli.base / "elsewhere", cli.share], check=True)
    for index in range(2):
        cli("send", "--as", "scout", "core", f"{index}")
        wait_until(lambda index=index: len(read_processed_texts(cli, "core")) == index + 1)  # type: ignore[misc]
    assert core.stop() == 0


def test_daemon_supervisor_imports_no_slow_or_blocking_modules(
    cli: PeerCli, start_daemon: Callable[..., DaemonProcess]
) -> None:
    """The supervisor runs for weeks and must not touch anything that can hang (RUN-4)."""
    cli.env["COVERAGE_PROCESS_START"] = cli.env["COVERAGE_PROCESS_CONFIG"] = ""
    core = start_daemon(cli, "--as", "core", python=("-X", "importtime")).wait_until_ready()
    assert core.stop() == 0
    lines = [line for line in core.err.splitlines() if line.startswith("import time:")]
    loaded = {line.rpartition("|")[2].strip() for line in lines}
    assert not {name.partition(".")[0] for name in loaded} & SLOW_PACKAGES
    assert not {"soma_registry.folder", "peer.home.local_peer", "peer.service.tick.phases"} & loaded
    assert "peer.service.daemon.supervisor" in loaded


class SupervisorThread:
    """A supervisor that runs in a thread of the test, with faulty daemons."""

    def __init__(
        self, cli: PeerCli, monkeypatch: pytest.MonkeyPatch, name: str, mode: str, **timeouts: int
    ) -> None:
        folder, identity = select_identity(str(cli.home), "peers", name, None)
        self.events: list[dict[str, Any]] = []
        self.codes: list[int] = []
        command = list(DAEMON_COMMAND)
        if mode:
            command = [sys.executable, "-m", "tests.support.faulty_daemon", mode, str(cli.base)]
        command = ["env", *(f"{key}={value}" for key, value in cli.env.items()), *command]
        monkeypatch.setattr("peer.service.daemon.supervisor.DAEMON_COMMAND", command)
        self.supervisor = Supervisor(
            [DaemonSpec(name, folder, identity.share)],
            lambda spec, fields: self.events.append(fields),
            SystemClock(),
            timeouts=SupervisorTimeouts(**timeouts),
        )
        self.thread = threading.Thread(
            target=lambda: self.codes.append(self.supervisor.run()), daemon=True
        )
        self.thread.start()

    def count(self, event: str) -> int:
        return sum(fields["event"] == event for fields in list(self.events))

    def stop(self, times: int = 1) -> int:
        for _ in range(times):
            self.supervisor.stop()
        self.thread.join(WAIT_TIMEOUT_S)
        return self.codes[0]


def test_hung_shared_folder_is_reported_once_and_daemon_recovers(
    cli: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RUN-4, TICK-5."""
    cli.env["PEER_SCHEDULE_CRON"] = "0 0 29 2 *"  # No scheduled tick is due during the test.
    cli("send", "--as", "core", "librarian", "hello")
    supervised = SupervisorThread(cli, monkeypatch, "librarian", "frozen")
    wait_until(lambda: supervised.count("ready") and supervised.count("frozen"))
    started = time.monotonic()
    wait_until(lambda: time.monotonic() - started > 3)
    assert supervised.thread.is_alive()
    assert read_processed_texts(cli, "librarian") == []
    errors = read_log(str(cli.get_peer_dir("librarian")), "error")
    assert [entry["error"] for entry in errors] == ["Stalled"]
    assert cli("status", "--as", "librarian", "--json").json["outage_since"]
    (cli.base / "recovered").touch()
    wait_until(lambda: read_processed_texts(cli, "librarian") == ["core: hello"])
    wait_until(lambda: supervised.count("recovered"))
    assert supervised.count("frozen") == supervised.count("recovered") == 1
    assert len(read_log(str(cli.get_peer_dir("librarian")), "error")) == 1
    assert cli("status", "--as", "librarian", "--json").json["outage_since"] is None
    assert supervised.stop() == 0


def test_unresponsive_daemon_is_killed_and_replaced(
    cli: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RUN-4."""
    cli("send", "--as", "core", "librarian", "hello")
    supervised = SupervisorThread(cli, monkeypatch, "librarian", "slow", keepalive_ms=3_000)
    wait_until(lambda: read_processed_texts(cli, "librarian") == ["core: hello"])
    process = supervised.supervisor._daemons[0].process
    assert process is not None
    os.kill(process.pid, signal.SIGSTOP)
    cli("send", "--as", "core", "librarian", "again")
    wait_until(lambda: supervised.count("silent"))
    wait_until(lambda: read_processed_texts(cli, "librarian") == ["core: again", "core: hello"])
    assert process.poll() == -signal.SIGKILL
    assert supervised.stop() == 0


def test_stop_kills_hung_daemon_after_timeout_or_second_request(
    cli: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    supervised = SupervisorThread(cli, monkeypatch, "librarian", "held", stop_ms=1_000)
    wait_until(lambda: supervised.count("ready"))
    assert supervised.stop() == 0
    supervised = SupervisorThread(cli, monkeypatch, "librarian", "held", stop_ms=1_000_000)
    wait_until(lambda: supervised.count("ready"))
    assert supervised.stop(times=2) == 0


def test_stop_during_long_tick_processes_no_message_twice(
    cli: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TICK-2."""
    core = open_peer(*select_identity(str(cli.home), "peers", "core", None))
    send_items(core, ["librarian"], [Note(text=f"{index:04}") for index in range(1_000)])
    core.home.close()
    supervised = SupervisorThread(cli, monkeypatch, "librarian", "slow", stop_ms=1_000_000)
    handled = cli.base / "handled"
    wait_until(handled.exists)
    assert supervised.stop() == 0
    processed = len(read_processed_texts(cli, "librarian"))
    assert 0 < processed < 1_000
    assert handled.stat().st_size == processed
    cli.tick_all(2)
    assert read_processed_texts(cli, "librarian") == [f"core: {index:04}" for index in range(1_000)]
