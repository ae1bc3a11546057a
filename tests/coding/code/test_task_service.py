"""Shared tasks on machines whose scheduler never ticks: handovers, reboots and departures."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from peer.platform.processes import is_process_running
from peer.service.scheduling import service
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.scheduler_tools import FakeSchedulerTools

pytestmark = [pytest.mark.integration, pytest.mark.posix, pytest.mark.timeout(300)]

# The first run leaves a draft and waits. Only a run that has the draft can finish.
AGENT = """#!/bin/sh
[ -e draft ] && echo finished && exit
echo half >draft
echo $$ >>{root}/pids
exec sleep 280
"""


class Team:
    """The steward kay and the members that join, with one crontab."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.tools = FakeSchedulerTools(root / "tools")
        self.tools.uninstall("systemctl")
        self.tools.uninstall("launchctl")
        self.machines: dict[str, PeerCli] = {}
        (root / "agent").write_text(AGENT.format(root=root))
        (root / "agent").chmod(0o755)
        self.kay = self._add_machine("kay")
        self.kay("init", str(root / "net"), "--as", "kay", "--no-passphrase")

    def _add_machine(self, name: str) -> PeerCli:
        variables = {
            "PATH": f"{self.tools.environment['PATH']}:{os.environ['PATH']}",
            "PEER_WORK_SANDBOX": "off",
            "PEER_WORK_NORMAL": "stub",
        }
        (self.root / name).mkdir()
        self.machines[name] = PeerCli(self.root / name, self.tools.environment | variables)
        return self.machines[name]

    def join(self, name: str, *options: str) -> PeerCli:
        code = self.kay("member", "invite", name, "--squad", "dev", "--json").json["code"]
        member = self._add_machine(name)
        member("join", str(self.root / "net"), "--code", code, *options)
        return member

    def add_agent(self, name: str) -> None:
        self.machines[name]("config", "set", "engines.stub", str(self.root / "agent"))
        wait_until(lambda: self.machines[name]("tick", "--json").json["state"] != "busy")

    def submit(self) -> str:
        shop = self.root / "shop"
        shop.mkdir()
        (shop / ".peer.toml").write_text('check = "true"\n')
        git = ["git", "-c", "user.name=Kay", "-c", "user.email=kay@example.org"]
        for arguments in (["init"], ["add", "."], ["commit", "-m", "Begin"]):
            subprocess.run([*git, *arguments], cwd=shop, check=True, capture_output=True)
        self.kay("tick")
        return str(
            self.kay("do", "--squad", "dev", "--repo", str(shop), "Work.", "--json").json["id"]
        )

    def wait_for_agent(self) -> int:
        path = self.root / "pids"
        wait_until(lambda: path.exists() and path.read_text())
        return int(path.read_text())

    def wait_for_result(self, name: str, task_id: str) -> None:
        show = ("task", "show", task_id, "--json")
        wait_until(lambda: self.machines[name](*show).json["state"] == "done")

    def read_status(self, name: str) -> service.ServiceStatus:
        return service.read_service_status(str(self.machines[name].get_peer_dir(name)))


@pytest.fixture
def team(tmp_path: Path) -> Iterator[Team]:
    team = Team(tmp_path)
    yield team
    for machine in team.machines.values():
        machine("uninstall", "--yes")


def test_halt_stops_an_agent_on_a_machine_without_a_service(team: Team) -> None:
    server = team.join("server", "--every", "never")
    team.add_agent("server")
    team.submit()
    server("tick")
    pid = team.wait_for_agent()
    assert team.read_status("server").state == "stopped"
    team.kay("halt")
    wait_until(lambda: not is_process_running(pid))


def test_rebooted_member_resumes_the_attempt_in_its_directory(team: Team) -> None:
    server = team.join("server")
    team.add_agent("server")
    task_id = team.submit()
    team.wait_for_agent()
    supervisor = psutil.Process(team.read_status("server").pid)
    worker = psutil.Process(team.wait_for_agent()).parent()
    assert worker is not None
    for process in {supervisor, worker, *supervisor.children()}:
        process.kill()
    wait_until(lambda: team.read_status("server").state == "stopped")
    assert "@reboot " in (team.tools.crontab or "")
    server("tick", "--scheduled")
    team.wait_for_result("server", task_id)
    assert len(server("task", "show", task_id, "--json").json["attempts"]) == 1


@pytest.mark.parametrize("departure", ["shutdown", "member leave", "uninstall --yes"])
def test_departing_worker_sends_its_work_to_another_member(team: Team, departure: str) -> None:
    """SERVICE-7."""
    team.join("server")
    desk = team.join("desk")
    team.add_agent("desk")
    task_id = team.submit()
    pid = team.wait_for_agent()
    team.add_agent("server")
    if departure == "shutdown":
        psutil.Process(team.read_status("desk").pid).terminate()
    else:
        desk(*departure.split())
    team.wait_for_result("server", task_id)
    assert not is_process_running(pid)


def test_coordinator_keeps_its_tasks_across_a_clean_reboot(team: Team) -> None:
    """SERVICE-7."""
    server = team.join("server")
    desk = team.join("desk")
    team.add_agent("server")
    task_id = team.submit()
    team.wait_for_agent()
    psutil.Process(team.read_status("server").pid).terminate()
    wait_until(lambda: team.read_status("server").state == "stopped")
    wait_until(lambda: desk("tick", "--json").json["state"] != "busy")
    server("tick", "--scheduled")
    team.wait_for_result("server", task_id)
    assert team.kay("task", "show", task_id, "--json").json["coordinator"] == "server"


def test_service_on_demand_runs_only_while_a_shared_task_is_unfinished(team: Team) -> None:
    server = team.join("server", "--every", "never")
    team.kay("config", "set", "work.worker", "yes")
    team.add_agent("kay")
    server("tick")
    task_id = server("do", "--on", "kay", "--no-repo", "Work.", "--json").json["id"]
    assert team.read_status("kay").state == "stopped"
    team.kay("tick")
    pid = team.wait_for_agent()
    server("task", "cancel", task_id)
    wait_until(lambda: not is_process_running(pid))
    wait_until(lambda: team.read_status("kay").state == "stopped")
