"""The service, its watchdog and the doctor's test of installed commands, with real processes."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from peer.kernel.platform.processes import is_process_running
from peer.service.daemon.supervisor import hold_daemon_lock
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
    variables = {"LOGNAME": "kay", "PEER_SCHEDULE_SPREAD_S": "0", "XDG_DATA_HOME": str(tmp_path)}
    cli = PeerCli(tmp_path, tools.environment | variables)
    (tools.base / "account/.claude").mkdir(parents=True)
    assert cli("setup", "--yes", "--no-passphrase", "--json").json["service"]
    yield cli
    cli("uninstall", "--yes")


def test_service_yields_to_another_daemon_and_is_replaced_if_it_hangs(peer: PeerCli) -> None:
    """SERVICE-1, SERVICE-3."""
    folder = str(peer.get_peer_dir("kay"))
    with hold_daemon_lock(folder, "kay"):
        wait_until(lambda: service.read_service_status(folder).state == "standby")
    wait_until(lambda: service.read_service_status(folder).state == "syncing")
    process = psutil.Process(service.read_service_status(folder).pid)
    process.suspend()
    wait_until(lambda: process.status() == psutil.STATUS_STOPPED)
    os.utime(os.path.join(folder, service.STATUS_FILE), (0, 0))
    peer("tick", "--spread")
    assert service.wait_for_service(folder).state == "syncing"
    assert not is_process_running(process.pid)


def test_uninstall_finds_the_job_and_the_agents_of_a_lost_home(
    peer: PeerCli, tools: FakeSchedulerTools
) -> None:
    pid = service.read_service_status(str(peer.get_peer_dir("kay"))).pid
    peer.home.rename(peer.base / "lost")
    peer("uninstall", "--yes")
    assert not tools.crontab
    wait_until(lambda: not is_process_running(pid))
    assert not any("PEER_" in path.read_text() for path in tools.base.rglob("*.json"))
