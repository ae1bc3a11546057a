"""The service, its watchdog and the doctor's test of installed commands, with real processes."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest

from peer.platform.processes import is_process_running
from peer.service.scheduling import service
from tests.support.daemon_process import DaemonProcess, start_daemon
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.scheduler_tools import FakeSchedulerTools

pytestmark = [pytest.mark.integration, pytest.mark.posix]

__all__ = ["start_daemon"]  # A fixture.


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


def test_service_yields_to_peer_run_and_is_replaced_if_it_hangs(
    peer: PeerCli, start_daemon: Callable[..., DaemonProcess]
) -> None:
    """SERVICE-1."""
    folder = str(peer.get_peer_dir("kay"))
    pid = service.read_service_status(folder).pid
    foreground = start_daemon(peer).wait_until_ready()
    wait_until(lambda: not is_process_running(pid))
    assert foreground.stop(signal.SIGINT) == 0
    wait_until(lambda: service.read_service_status(folder).state == "syncing")
    process = psutil.Process(service.read_service_status(folder).pid)
    process.suspend()
    wait_until(lambda: process.status() == psutil.STATUS_STOPPED)
    os.utime(peer.home / service.STATUS_FILE, (0, 0))
    peer("tick", "--scheduled")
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
