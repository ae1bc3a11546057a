"""`peer config schedule`, with fake scheduler tools."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pytest

from peer.home import lock, marks
from peer.home.storage import open_home_in, state_keys
from peer.service.scheduling import service
from peer.service.scheduling.host import Host, SchedulerError
from peer.service.scheduling.install import install_schedule, list_jobs
from peer.service.scheduling.launchd import Launchd
from tests.support import homes
from tests.support.peer_cli import NAMES, PeerCli, make_network
from tests.support.polling import wait_until
from tests.support.scheduler_tools import FakeSchedulerTools

pytestmark = pytest.mark.integration


@pytest.fixture
def tools(tmp_path: Path) -> FakeSchedulerTools:
    return FakeSchedulerTools(tmp_path / "tools")


@pytest.fixture
def peer(tmp_path: Path, tools: FakeSchedulerTools) -> PeerCli:
    cli = make_network(tmp_path)
    cli.env = {**tools.environment, "PEER_NAME": "core"}
    return cli


def list_unit_files(tools: FakeSchedulerTools) -> list[str]:
    return sorted(p.name for p in (tools.base / "account").rglob("*") if p.is_file())


def run_job(peer: PeerCli) -> list[str]:
    """Run the home's job, and return the names of the peers that it has ticked."""
    return [
        row["peer"] for row in peer("tick", "--scheduled", "--json", env={"PEER_NAME": ""}).json
    ]


def set_last_tick(peer: PeerCli, name: str, at_ms: int) -> None:
    with closing(open_home_in(str(peer.get_peer_dir(name)))) as home:
        homes.set_value(home, state_keys.TICK_STARTED_AT, at_ms)


def test_schedule_can_be_installed_shown_and_removed_idempotently(
    peer: PeerCli, tools: FakeSchedulerTools
) -> None:
    assert "enable-linger" in peer("config", "schedule", "10m").stdout
    assert len(list_unit_files(tools)) == 2
    tools.clear_calls()
    peer("config", "schedule", "5 */2 L * *")
    assert tools.modifying_calls == []
    for bad in ("at noon", "0 0 31 2 *"):
        peer("config", "schedule", bad, code=2)
    agent = {"PEER_AGENT": "core"}
    peer("config", "schedule", "never", env=agent, code=6)
    shown = peer("config", "schedule", "--json", env=agent).json
    assert (shown["every"], shown["scheduler"]) == ("5 */2 L * *", "systemd")
    for _ in range(2):
        assert peer("config", "schedule", "never", "--json").json["every"] is None
    assert list_unit_files(tools) == []
    peer("tick")
    assert peer("status", "--json").json["next_tick"] is None


def test_one_job_ticks_the_scheduled_peers_that_are_due(
    peer: PeerCli, tools: FakeSchedulerTools
) -> None:
    for name in ("core", "scout"):
        peer("config", "schedule", "0 0 1 1 *", "--scheduler", "cron", "--as", name)
    assert (tools.crontab or "").count(": begin") == 1
    assert run_job(peer) == []
    for name in NAMES:
        set_last_tick(peer, name, 1_000_000_000_000)
    (peer.get_peer_dir("librarian") / "settings.toml").write_text("[")
    assert run_job(peer) == ["core", "scout"]
    assert run_job(peer) == []
    peer("member", "leave", "--as", "scout")
    assert tools.crontab
    peer("config", "schedule", "never")
    assert tools.crontab == ""


def test_job_that_finds_nothing_due_loads_no_code_of_a_tick(peer: PeerCli) -> None:
    peer("config", "schedule", "300d")
    command = [sys.executable, "-X", "importtime", "-m", "peer", "tick", "--scheduled"]
    loaded = subprocess.run(command, env=peer.environment, capture_output=True, text=True).stderr
    assert "peer.service.scheduling.service" in loaded
    for module in ("peer.service.tick.phases", "peer.home.local_peer", "croniter"):
        assert module not in loaded


def test_heartbeat_allows_for_the_jobs_interval_and_a_shorter_schedule_gets_the_service(
    peer: PeerCli,
) -> None:
    folder = str(peer.get_peer_dir("core"))
    peer("config", "schedule", "5m")
    peer("config", "set", "schedule.cron", "1m")
    peer("tick")
    assert peer("status", "--json").json["next_tick_s"] > 240
    set_last_tick(peer, "core", 1_000_000_000_000)
    assert run_job(peer) == ["core"]
    wait_until(lambda: service.read_service_status(folder).state == "syncing")
    assert not marks.is_served(str(peer.get_peer_dir("scout")))


def test_job_falls_back_to_cron_and_moves_to_the_named_scheduler(
    peer: PeerCli, tools: FakeSchedulerTools
) -> None:
    tools.set_error("systemctl", "Failed to connect to bus: No medium found")
    assert peer("config", "schedule", "5m", "--json").json["scheduler"] == "cron"
    assert "No medium found" in peer("config", "schedule", "--scheduler", "systemd", code=1).stderr
    tools.set_error("systemctl", "")
    assert peer("config", "schedule", "6m", "--json").json["scheduler"] == "cron"
    assert peer("config", "schedule", "--scheduler", "systemd", "--json").json["every"] == "6m"
    assert tools.crontab == ""


def test_schedule_is_not_saved_if_no_scheduler_is_available(
    peer: PeerCli, tools: FakeSchedulerTools
) -> None:
    for tool in ("systemctl", "crontab"):
        tools.uninstall(tool)
    stderr = peer("config", "schedule", "5m", code=1).stderr
    assert "systemctl" in stderr
    assert "crontab" in stderr
    assert not (peer.get_peer_dir("core") / "settings.toml").exists()


def test_join_keeps_its_interval_for_peer_run_if_no_scheduler_is_available(
    peer: PeerCli, tools: FakeSchedulerTools
) -> None:
    for tool in ("systemctl", "crontab"):
        tools.uninstall(tool)
    peer.env["PEER_NAME"] = "spare"
    result = peer("join", str(peer.share), "--name", "spare", "--every", "* * * * *")
    assert "peer run" in " ".join(result.stderr.split())
    rows = {row["name"]: row["value"] for row in peer("config", "show", "--json").json}
    assert rows["schedule.cron"] == "* * * * *"


def test_variables_of_the_schedule_are_saved_as_settings(peer: PeerCli) -> None:
    """The job lacks these variables, so its heartbeats would announce the wrong time."""
    peer("config", "schedule", "0 9 * * *", env={"PEER_SCHEDULE_ZONE": "Asia/Tokyo"})
    rows = {row["name"]: row["value"] for row in peer("config", "show", "--json").json}
    assert (rows["schedule.cron"], rows["schedule.zone"]) == ("0 9 * * *", "Asia/Tokyo")


def test_installed_scheduler_files_contain_no_key_or_environment_secret(
    peer: PeerCli, tools: FakeSchedulerTools
) -> None:

    secret = {"AWS_SECRET_ACCESS_KEY": "hunter2", "PEER_PASSPHRASE": "hunter2"}
    for name in ("systemd", "cron", "launchd"):
        peer("config", "schedule", "5m", "--scheduler", name, env=secret)
    key = (peer.get_peer_dir("core") / "key").read_bytes()
    contents = [f.read_bytes() for f in tools.base.rglob("*") if f.is_file()]
    assert not any(b"hunter2" in data or key in data for data in contents)


def test_status_warns_only_when_peer_is_unscheduled(peer: PeerCli) -> None:
    warning = "not scheduled: `peer config schedule 5m`"
    assert warning in peer("status").stdout
    for scheduler in ("systemd", "cron"):
        peer("config", "schedule", "5m", "--scheduler", scheduler)
        assert warning not in peer("status").stdout
    peer("config", "schedule", "never")
    assert warning in peer("status").stdout
    with lock.try_acquire(str(peer.get_peer_dir("core")), lock.DAEMON_LOCK):  # As `peer run` does.
        assert warning not in peer("status").stdout


# Runs a job's module, but refuses to open the shared folder, as privacy protection does.
DENY_ACCESS_SCRIPT = """
import errno, runpy, sys
share = sys.argv[1]
def deny(event, arguments):
    if event == "open" and str(arguments[0]).startswith(share):
        raise PermissionError(errno.EPERM, "Operation not permitted")
sys.addaudithook(deny)
sys.argv = sys.argv[-3:]
runpy.run_module(sys.argv[0], run_name="__main__")
"""
INSTALL_WITH_LAUNCHD = ("config", "schedule", "5m", "--scheduler", "launchd")


def test_launchd_install_fails_until_the_job_itself_may_read_the_shared_folder(
    peer: PeerCli, tools: FakeSchedulerTools
) -> None:
    tools.wrap_launchd_jobs(sys.executable, "-c", DENY_ACCESS_SCRIPT, str(peer.share))
    result = peer(*INSTALL_WITH_LAUNCHD, code=1)
    error = " ".join(result.stderr.split())
    assert "Operation not permitted" in error
    assert "Privacy & Security" in error
    assert os.path.realpath(sys.executable) in error
    tools.wrap_launchd_jobs()
    job = peer(*INSTALL_WITH_LAUNCHD, "--json").json
    assert [path.name for path in tools.base.glob("agent.*")] == [f"agent.{job['label']}"]
    assert not list(peer.get_peer_dir("core").rglob("*.plist"))


def test_launchd_install_does_not_blame_privacy_for_a_missing_drive(
    peer: PeerCli, tmp_path: Path
) -> None:
    os.rename(peer.share, tmp_path / "unmounted")
    problem = peer(*INSTALL_WITH_LAUNCHD, code=1).stderr
    assert str(peer.share) in problem
    assert "Privacy" not in problem


def test_default_schedule_fails_and_removes_a_test_job_that_never_reports(
    peer: PeerCli, tools: FakeSchedulerTools, monkeypatch: pytest.MonkeyPatch
) -> None:
    tools.wrap_launchd_jobs("true")
    monkeypatch.setattr("peer.service.scheduling.service.sleep_ms", lambda _: None)
    launchd = Launchd(Host(tools.environment))
    monkeypatch.setattr("peer.service.scheduling.install.list_schedulers", lambda *_: [launchd])
    monkeypatch.setenv("PATH", tools.environment["PATH"])
    folder = str(peer.get_peer_dir("core"))
    with pytest.raises(SchedulerError, match="permission dialog"):
        install_schedule(folder)
    assert len(list(tools.base.glob("agent.*"))) == 1


def test_schedule_install_creates_a_private_log_for_cron(peer: PeerCli) -> None:
    log = Path(peer("config", "schedule", "5m", "--scheduler", "cron", "--json").json["log"])
    assert log.stat().st_mode & 0o777 == 0o600


def test_status_reports_a_stopped_service_and_a_missing_job(peer: PeerCli) -> None:
    def list_kinds() -> list[str]:
        return [item["kind"] for item in peer("status", "--json").json["action_items"]]

    peer("config", "schedule", "5m", "--scheduler", "cron")
    assert list_kinds() == []
    marks.set_mark(str(peer.get_peer_dir("core")), marks.ENABLED)
    assert list_kinds() == ["service_stopped"]
    with patch.dict(os.environ, peer.env):
        for job in list(list_jobs()):
            job.remove()
    assert list_kinds() == ["not_syncing"]
    marks.set_mark(str(peer.get_peer_dir("core")), marks.ENABLED, is_set=False)
    assert list_kinds() == ["not_syncing"]
    peer("config", "schedule", "never")
    assert list_kinds() == []
