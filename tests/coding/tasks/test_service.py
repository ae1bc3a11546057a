"""The service and the workers of a machine that has been set up."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from peer.home.version import PEER_COMMAND
from peer.platform.processes import is_process_running
from peer.service.scheduling import service
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.scheduler_tools import FakeSchedulerTools

pytestmark = [pytest.mark.integration, pytest.mark.posix]


@pytest.fixture
def tools(tmp_path: Path) -> FakeSchedulerTools:
    tools = FakeSchedulerTools(tmp_path / "tools")
    tools.uninstall("systemctl")
    tools.uninstall("launchctl")
    return tools


@pytest.fixture
def peer(tmp_path: Path, tools: FakeSchedulerTools) -> Iterator[PeerCli]:
    variables = {"LOGNAME": "kay", "XDG_DATA_HOME": str(tmp_path)}
    cli = PeerCli(tmp_path, tools.environment | variables)
    (tools.base / "account/.claude").mkdir(parents=True)
    assert cli("setup", "--yes", "--no-passphrase", "--json").json["service"]
    yield cli
    cli("uninstall", "--yes")


def run_cron_job(tools: FakeSchedulerTools) -> None:
    command = (tools.crontab or "").splitlines()[1].split(" ", 5)[5]
    subprocess.run(["/bin/sh", "-c", command], env={"HOME": tools.environment["HOME"]}, check=True)


def test_tick_restarts_a_dead_service_and_only_uninstall_ends_its_tasks(
    peer: PeerCli, tools: FakeSchedulerTools
) -> None:
    """SERVICE-1, SERVICE-2."""
    folder = peer.get_peer_dir("kay")
    run_cron_job(tools)
    assert not (peer.home / "schedule.log").read_text()
    pid_file = peer.base / "pid"
    peer("config", "set", "engines.slow", f"/bin/sh -c 'echo $$ >{pid_file}; exec /bin/sleep 200'")
    peer("do", "--engine", "slow", "Take your time.")
    wait_until(lambda: pid_file.exists() and pid_file.read_text())
    psutil.Process(service.read_service_status(str(folder)).pid).kill()
    wait_until(lambda: service.read_service_status(str(folder)).state == "stopped")
    run_cron_job(tools)
    status = service.wait_for_service(str(folder))
    assert status.state == "syncing"
    assert is_process_running(int(pid_file.read_text()))

    peer("uninstall", "--yes")
    wait_until(lambda: not is_process_running(status.pid))
    assert not is_process_running(int(pid_file.read_text()))
    assert not tools.crontab
    assert "`peer setup`" in peer("doctor").stdout.splitlines()[-1]
    assert peer("setup", "--yes", "--json").json["service"]
    assert len(peer("task", "list", "--json").json) == 1


@pytest.mark.parametrize("has_interpreter", [False, True])
def test_doctor_finds_and_repairs_the_commands_of_a_removed_installation(
    peer: PeerCli, tools: FakeSchedulerTools, has_interpreter: bool
) -> None:
    peer("connect", "claude")
    python = peer.base / "python"
    if has_interpreter:
        python.write_text(f'#!/bin/sh\nexec {sys.executable} -S "$@"\n')
        python.chmod(0o755)
    for path in (
        tools.base / "crontab",
        tools.base / "account/.claude/settings.json",
    ):
        path.write_text(path.read_text().replace(PEER_COMMAND[0], str(python)))
    checks = peer("doctor", "--json", code=1).json["checks"]
    failed = {check["check"] for check in checks if check["severity"] == "critical"}
    assert failed == {"schedule", "connect claude"}
    peer(*(("setup", "--yes") if has_interpreter else ("doctor", "--fix")))
    assert peer("doctor", "--json").json["set_up"]
    assert "warning" in peer("doctor").stdout.splitlines()[-1], "the steward key is unencrypted"
