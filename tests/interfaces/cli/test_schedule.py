"""`peer config schedule`, with fake scheduler tools."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from peer.kernel.base import lock
from peer.kernel.storage.paths import read_identity
from peer.service.scheduling.host import Host
from peer.service.scheduling.install import install_default_schedule
from peer.service.scheduling.launchd import Launchd
from peer.service.scheduling.plan import SchedulerError
from tests.support.peer_cli import NAMES, PeerCli, make_network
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


def test_schedule_can_be_installed_shown_and_removed_idempotently(
    peer: PeerCli, tools: FakeSchedulerTools
) -> None:
    result = peer("config", "schedule", "install")
    assert "core  is installed with systemd, and runs at 0 */6 * * *" in result.stdout
    (try_line,) = (line for line in result.stdout.splitlines() if line.startswith("  try now  "))
    assert " peer tick" in try_line
    assert "--spread" not in try_line
    assert "journalctl --user -u soma-peer-core.lab." in result.stdout
    assert "enable-linger" in result.stdout
    assert len(list_unit_files(tools)) == 2
    tools.clear_calls()
    assert "already" in peer("config", "schedule", "install").stdout
    assert tools.modifying_calls == []
    job = peer("config", "schedule", "show", "--json").json
    assert (job["installed"], job["scheduler"], job["current"]) == (True, "systemd", True)
    assert job["next_run"] == "Sat 2026-11-21 18:00:00 UTC"
    assert len(job["files"]) == 2
    assert "2026-11-21 18:00" in peer("config", "schedule", "show").stdout
    assert peer("config", "schedule", "remove", "--json").json["changed"] is True
    assert peer("config", "schedule", "remove", "--json").json["changed"] is False
    assert list_unit_files(tools) == []
    assert peer("config", "schedule", "show", "--json").json["installed"] is False
    assert "peer config schedule install" in peer("config", "schedule", "show").stdout


def test_schedule_install_saves_its_cron_option_as_a_setting(
    peer: PeerCli, tools: FakeSchedulerTools
) -> None:
    peer("config", "schedule", "install", "--cron", "5 */2 * * *")
    rows = {row["name"]: row for row in peer("config", "show", "--json").json}
    assert rows["schedule.cron"]["value"] == "5 */2 * * *"
    assert "  times    5 */2 * * *\n" in peer("config", "schedule", "show").stdout
    result = peer("config", "set", "schedule.cron", "6 */2 * * *")
    assert "`peer config schedule install`" in result.stderr
    assert "  wanted   6 */2 * * *\n" in peer("config", "schedule", "show").stdout
    assert peer("config", "schedule", "show", "--json").json["current"] is False
    assert "`peer config schedule install`" in peer("config", "schedule", "show").stdout
    peer("config", "schedule", "install")
    assert peer("config", "schedule", "show", "--json").json["current"] is True
    for bad in ("at noon", "0 0 L * *", "0 0 31 2 *"):
        peer("config", "schedule", "install", "--cron", bad, code=2)
    assert peer("config", "schedule", "show", "--json").json["current"] is True


def test_schedule_install_fails_if_no_scheduler_is_available(
    peer: PeerCli, tools: FakeSchedulerTools
) -> None:
    for tool in ("systemctl", "crontab"):
        tools.uninstall(tool)
    stderr = peer("config", "schedule", "install", code=1).stderr
    assert "systemctl" in stderr
    assert "crontab" in stderr
    assert peer("config", "schedule", "show", "--json").json["installed"] is False


def test_installed_scheduler_files_contain_no_key_or_environment_secret(
    peer: PeerCli, tools: FakeSchedulerTools
) -> None:

    secret = {"AWS_SECRET_ACCESS_KEY": "hunter2", "PEER_PASSPHRASE": "hunter2"}
    for name in ("systemd", "cron", "launchd"):
        peer("config", "schedule", "install", "--scheduler", name, env=secret)
    key = (peer.get_peer_dir("core") / "key").read_bytes()
    contents = [f.read_bytes() for f in tools.base.rglob("*") if f.is_file()]
    assert not any(b"hunter2" in data or key in data for data in contents)


def test_leaving_the_network_suggests_removing_the_installed_schedule(peer: PeerCli) -> None:
    peer("config", "schedule", "install", "--scheduler", "cron", "--as", "core")
    assert "peer config schedule remove --as core" in peer("member", "leave", "--as", "core").stdout


def test_each_peer_gets_its_own_scheduled_job(peer: PeerCli, tools: FakeSchedulerTools) -> None:
    values = peer(
        "config",
        "schedule",
        "install",
        "--all",
        "--scheduler",
        "cron",
        "--json",
        env={"PEER_NAME": ""},
    )
    assert [row["peer"] for row in values.json] == sorted(NAMES)
    assert (tools.crontab or "").count("--spread") == len(NAMES)
    peer("config", "schedule", "remove", "--as", "librarian")
    assert (tools.crontab or "").count("--spread") == len(NAMES) - 1
    jobs = peer("config", "schedule", "show", "--all", "--json", env={"PEER_NAME": ""}).json
    assert [row["installed"] for row in jobs] == [True, False, True]
    peer("config", "schedule", "remove", "--all", env={"PEER_NAME": ""})
    assert tools.crontab == ""


def test_schedule_install_falls_back_to_cron_without_systemd_user_bus(
    peer: PeerCli, tools: FakeSchedulerTools
) -> None:
    tools.set_error("systemctl", "Failed to connect to bus: No medium found")
    result = peer("config", "schedule", "install", "--cron", "0 0 31 2 *", code=2)
    assert "0 0 31 2 *" in result.stderr
    assert "systemd" not in result.stderr, "the error is unrelated to systemd"
    result = peer("config", "schedule", "install")
    assert result.stderr.startswith(
        "peer: falling back to cron: cannot reach the systemd user manager"
    )
    assert "No medium found" in result.stderr
    assert "XDG_RUNTIME_DIR" in result.stderr
    assert "--scheduler" not in result.stderr
    assert peer("config", "schedule", "show", "--json").json["scheduler"] == "cron"
    result = peer("config", "schedule", "install", "--scheduler", "systemd", code=1)
    assert "--scheduler cron" in result.stderr
    assert result.stderr.count("\n") == 1
    tools.set_error("systemctl", "")
    peer("config", "schedule", "install")
    assert tools.crontab == ""
    assert peer("config", "schedule", "show", "--json").json["scheduler"] == "systemd"


def test_schedule_unsupported_by_scheduler_is_rejected(
    peer: PeerCli, tools: FakeSchedulerTools
) -> None:
    result = peer(
        "config", "schedule", "install", "--scheduler", "launchd", "--cron", "0 6 * 6 1", code=2
    )
    assert "minutes, hours and weekdays" in result.stderr
    peer("config", "schedule", "install", "--scheduler", "anacron", code=2)
    assert list_unit_files(tools) == []
    assert not (peer.get_peer_dir("core") / "settings.toml").exists()


def test_resident_option_installs_a_long_running_daemon_service(
    peer: PeerCli, tools: FakeSchedulerTools
) -> None:
    peer("config", "schedule", "install", "--daemon")
    peer("config", "schedule", "install")
    unit, *tick_units = list_unit_files(tools)
    assert f"systemctl --user enable --now {unit}" in tools.modifying_calls
    assert unit.endswith("-run.service")
    job = peer("config", "schedule", "show", "--json").json
    assert (job["running"], job["current"], job["daemon"]) == (True, True, True)
    peer("config", "schedule", "install", "--no-daemon")
    assert list_unit_files(tools) == tick_units


def test_installing_schedules_for_all_peers_continues_past_a_damaged_one(
    peer: PeerCli, tools: FakeSchedulerTools
) -> None:
    damaged = peer.get_peer_dir("scout") / "identity.json"
    damaged.write_bytes(b"{")
    result = peer(
        "config",
        "schedule",
        "install",
        "--all",
        "--scheduler",
        "cron",
        code=1,
        env={"PEER_NAME": ""},
    )
    assert str(damaged) in result.stderr
    assert (tools.crontab or "").count("--spread") == len(NAMES) - 1


def test_scheduled_job_still_works_after_the_same_peer_name_joins_a_second_network(
    peer: PeerCli, tools: FakeSchedulerTools, tmp_path: Path
) -> None:
    """The job names its shared folder. An older unit that does not is reported as outdated."""
    peer("config", "schedule", "install")
    job = peer("config", "schedule", "show", "--json").json
    other = str(tmp_path / "other")
    peer("network", "create", other, "--cluster", "lab", "--steward", "kim", "--no-passphrase")
    peer("join", other, "--name", "core")
    peer("tick", "--as", "core", code=2)
    peer(*job["command"][job["command"].index("tick") :], env={"PEER_SCHEDULE_SPREAD_S": "0"})
    (service,) = (p for p in (tools.base / "account").rglob("*.service"))
    service.write_text(service.read_text().replace(f' "--network" "{peer.share}"', ""))
    job = peer("config", "schedule", "show", "--network", str(peer.share), "--json").json
    assert job["current"] is False


def test_schedule_install_saves_schedule_environment_variables_as_settings(peer: PeerCli) -> None:
    """The scheduled job lacks these variables, so its heartbeats would announce the wrong time."""
    env = {"PEER_SCHEDULE_CRON": "0 9 * * *", "PEER_SCHEDULE_SPREAD_S": "7"}
    peer("config", "schedule", "install", env=env)
    assert peer("config", "schedule", "show", "--json").json["current"] is True
    peer("tick")
    assert peer("status", "--json").json["next_tick_s"] > 23 * 3600
    peer("config", "schedule", "install", "--cron", "30 11 * * *", env=env)
    rows = {row["name"]: row["value"] for row in peer("config", "show", "--json").json}
    assert rows["schedule.cron"] == "30 11 * * *"
    assert rows["schedule.spread_s"] == 7


def test_status_warns_only_when_peer_is_unscheduled(peer: PeerCli) -> None:
    warning = "not scheduled: `peer config schedule install`"
    assert warning in peer("status").stdout
    for scheduler in ("systemd", "cron"):
        peer("config", "schedule", "install", "--scheduler", scheduler)
        assert warning not in peer("status").stdout
    peer("config", "schedule", "remove")
    assert warning in peer("status").stdout
    with lock.try_acquire(str(peer.get_peer_dir("core")), lock.DAEMON_LOCK):  # As `peer run` does.
        assert warning not in peer("status").stdout


@pytest.mark.parametrize("options", ["--scheduler systemd", "--scheduler cron", "--daemon"])
def test_command_suggested_by_schedule_install_runs_a_tick_in_a_clean_shell(
    peer: PeerCli, tools: FakeSchedulerTools, options: str
) -> None:

    value = peer("config", "schedule", "install", *options.split(), "--json").json
    assert "--spread" not in value["test"]
    heartbeat = peer.share / "peers/core/heartbeat.json"
    before = heartbeat.read_bytes()
    process = subprocess.run(
        ["/bin/sh", "-c", value["test"]],
        capture_output=True,
        text=True,
        cwd="/",
        check=False,
        env={"PATH": os.environ["PATH"]},
    )
    assert (process.returncode, process.stderr) == (0, "")
    assert process.stdout.startswith("core  tick ")
    assert heartbeat.read_bytes() != before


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
INSTALL_WITH_LAUNCHD = ("config", "schedule", "install", "--scheduler", "launchd")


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
    assert (job["changed"], job["access_problem"]) == (False, None)
    assert [path.name for path in tools.base.glob("agent.*")] == [f"agent.{job['label']}"]
    assert not list(peer.get_peer_dir("core").rglob("*.plist"))


def test_launchd_install_does_not_blame_privacy_for_a_missing_drive(
    peer: PeerCli, tmp_path: Path
) -> None:
    os.rename(peer.share, tmp_path / "unmounted")
    problem = peer(*INSTALL_WITH_LAUNCHD, "--json", code=1).json["access_problem"]
    assert str(peer.share) in problem
    assert "Privacy" not in problem


def test_default_schedule_fails_and_removes_a_test_job_that_never_reports(
    peer: PeerCli, tools: FakeSchedulerTools, monkeypatch: pytest.MonkeyPatch
) -> None:
    tools.wrap_launchd_jobs("true")
    monkeypatch.setattr("peer.service.scheduling.access_check.sleep_ms", lambda _: None)
    launchd = Launchd(Host(tools.environment))
    monkeypatch.setattr(
        "peer.service.scheduling.select.list_platform_schedulers", lambda *_: [launchd]
    )
    monkeypatch.setenv("PATH", tools.environment["PATH"])
    folder = str(peer.get_peer_dir("core"))
    with pytest.raises(SchedulerError, match="permission dialog"):
        install_default_schedule(str(peer.home), folder, read_identity(folder), None)
    assert len(list(tools.base.glob("agent.*"))) == 1


def test_schedule_install_creates_a_private_log_for_cron(peer: PeerCli) -> None:
    log = Path(peer("config", "schedule", "install", "--scheduler", "cron", "--json").json["log"])
    assert log.stat().st_mode & 0o777 == 0o600
