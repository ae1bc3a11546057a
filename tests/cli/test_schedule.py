"""`peer schedule`, as a user types it, over tools that are not the real ones."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from peer.core import lock
from tests.support.peer_cli import NAMES, PeerCli, make_network
from tests.support.scheduler_tools import FakeSchedulerTools


@pytest.fixture
def tools(tmp_path: Path) -> FakeSchedulerTools:
    return FakeSchedulerTools(tmp_path / "tools")


@pytest.fixture
def typed(tmp_path: Path, tools: FakeSchedulerTools) -> PeerCli:
    typist = make_network(tmp_path)
    typist.env = {**tools.environment, "PEER_NAME": "core"}
    return typist


def units(tools: FakeSchedulerTools) -> list[str]:
    return sorted(p.name for p in (tools.base / "account").rglob("*") if p.is_file())


def test_install_show_remove(typed: PeerCli, tools: FakeSchedulerTools) -> None:
    said = typed("schedule", "install")
    assert "core  is installed with systemd, and runs at 0 */6 * * *" in said.stdout
    (now,) = (line for line in said.stdout.splitlines() if line.startswith("  try now  "))
    assert " peer tick" in now
    assert "--spread" not in now
    assert "journalctl --user -u soma-peer-core.lab." in said.stdout
    assert "enable-linger" in said.stdout
    assert len(units(tools)) == 2
    tools.clear_calls()
    assert "already" in typed("schedule", "install").stdout
    assert tools.modifying_calls == []
    shown = typed("schedule", "show", "--json").json
    assert (shown["installed"], shown["scheduler"], shown["current"]) == (True, "systemd", True)
    assert shown["next_run"] == "Sat 2026-11-21 18:00:00 UTC"
    assert len(shown["files"]) == 2
    assert "2026-11-21 18:00" in typed("schedule", "show").stdout
    assert "no longer runs" in typed("schedule", "remove").stdout
    assert "nothing to do" in typed("schedule", "remove").stdout
    assert units(tools) == []
    assert typed("schedule", "show", "--json").json["installed"] is False
    assert "peer schedule install" in typed("schedule", "show").stdout


def test_the_cron_that_was_typed_becomes_the_setting(
    typed: PeerCli, tools: FakeSchedulerTools
) -> None:
    typed("schedule", "install", "--cron", "5 */2 * * *", "--dry-run")
    typed("schedule", "print", "--cron", "5 */2 * * *")
    assert not (typed.get_peer_dir("core") / "settings.toml").exists()
    typed("schedule", "install", "--cron", "5 */2 * * *")
    rows = {row["name"]: row for row in typed("config", "show", "--json").json}
    assert rows["schedule.cron"]["value"] == "5 */2 * * *"
    assert "  times    5 */2 * * *\n" in typed("schedule", "show").stdout
    said = typed("config", "set", "schedule.cron", "6 */2 * * *")
    assert "`peer schedule install`" in said.stderr
    assert "  wanted   6 */2 * * *\n" in typed("schedule", "show").stdout
    assert typed("schedule", "show", "--json").json["current"] is False
    assert "`peer schedule install` applies them" in typed("schedule", "show").stdout
    typed("schedule", "install")
    assert typed("schedule", "show", "--json").json["current"] is True
    for bad in ("at noon", "0 0 L * *", "0 0 31 2 *"):
        typed("schedule", "install", "--cron", bad, code=2)
    assert typed("schedule", "show", "--json").json["current"] is True


def test_dry_run_and_print_touch_nothing(typed: PeerCli, tools: FakeSchedulerTools) -> None:
    tools.crontab = "# mine\n"
    value = typed("schedule", "install", "--dry-run", "--json").json
    assert (value["changed"], value["dry_run"]) == (True, True)
    said = typed("schedule", "install", "--dry-run").stdout
    assert "would be installed" in said
    assert "OnCalendar=" in said
    said = typed("schedule", "install", "--with", "cron", "--dry-run").stdout
    assert "run crontab -" in said
    assert "| # mine" in said
    for name in ("systemd", "cron", "launchd"):
        found = typed("schedule", "print", "--with", name, "--json").json["units"]
        assert all("--spread" in text or ".timer" in path for path, text in found.items())
        assert typed("schedule", "print", "--with", name).stdout
    assert tools.modifying_calls == []
    assert units(tools) == []
    assert tools.crontab == "# mine\n"
    typed("schedule", "install", "--with", "cron")
    assert "would be removed" in typed("schedule", "remove", "--dry-run").stdout
    assert typed("schedule", "show", "--json").json["scheduler"] == "cron"


def test_units_are_shown_also_where_no_scheduler_works(
    typed: PeerCli, tools: FakeSchedulerTools
) -> None:
    for tool in ("systemctl", "crontab"):
        tools.uninstall(tool)
    assert "[Timer]" in typed("schedule", "print").stdout
    assert "--spread" in typed("schedule", "print", "--with", "cron").stdout
    assert "no scheduler can be used" in typed("schedule", "install", code=1).stderr
    assert typed("schedule", "show", "--json").json["installed"] is False


def test_no_unit_holds_a_secret(typed: PeerCli, tools: FakeSchedulerTools) -> None:
    """The key stays in the home; the environment of whoever installs is not copied."""
    secret = {"AWS_SECRET_ACCESS_KEY": "hunter2", "PEER_PASSPHRASE": "hunter2"}
    for name in ("systemd", "cron", "launchd"):
        typed("schedule", "install", "--with", name, env=secret)
    key = (typed.get_peer_dir("core") / "key").read_bytes()
    kept = [f.read_bytes() for f in tools.base.rglob("*") if f.is_file()]
    assert not any(b"hunter2" in data or key in data for data in kept)


def test_who_goes_away_hears_of_the_schedule_that_stays(typed: PeerCli, tmp_path: Path) -> None:
    file = str(tmp_path / "librarian.peer")
    typed("schedule", "install", "--with", "cron", "--as", "core")
    assert "peer schedule remove --as core" in typed("leave", "--as", "core").stdout
    assert "schedule" not in typed("export", file, "--as", "librarian").stdout


def test_every_identity_has_a_unit_of_its_own(typed: PeerCli, tools: FakeSchedulerTools) -> None:
    values = typed(
        "schedule", "install", "--all", "--with", "cron", "--json", env={"PEER_NAME": ""}
    )
    assert [row["peer"] for row in values.json] == sorted(NAMES)
    assert (tools.crontab or "").count("--spread") == len(NAMES)
    typed("schedule", "remove", "--as", "librarian")
    assert (tools.crontab or "").count("--spread") == len(NAMES) - 1
    shown = typed("schedule", "show", "--all", "--json", env={"PEER_NAME": ""}).json
    assert [row["installed"] for row in shown] == [True, False, True]
    typed("schedule", "remove", "--all", env={"PEER_NAME": ""})
    assert tools.crontab == ""


def test_no_user_bus_is_explained_and_cron_taken(typed: PeerCli, tools: FakeSchedulerTools) -> None:
    tools.set_error("systemctl", "Failed to connect to bus: No medium found")
    said = typed("schedule", "install", "--cron", "0 0 31 2 *", code=2)
    assert "never comes due" in said.stderr
    assert "systemd" not in said.stderr, "what is wrong has nothing to do with that"
    said = typed("schedule", "install")
    assert said.stderr.startswith(
        "peer: cron is taken, because systemd's user manager does not answer"
    )
    assert "No medium found); to use that one, log in to this machine itself, or set" in said.stderr
    assert "XDG_RUNTIME_DIR" in said.stderr
    assert "--with" not in said.stderr
    assert "is installed with cron" in said.stdout
    said = typed("schedule", "install", "--with", "systemd", code=1)
    assert "--with cron" in said.stderr
    assert said.stderr.count("\n") == 1
    tools.set_error("systemctl", "")
    typed("schedule", "install")
    assert tools.crontab == ""
    assert typed("schedule", "show", "--json").json["scheduler"] == "systemd"


def test_what_a_scheduler_cannot_express_is_refused(
    typed: PeerCli, tools: FakeSchedulerTools
) -> None:
    said = typed("schedule", "install", "--with", "launchd", "--cron", "0 6 * 6 1", code=2)
    assert '--cron "0 6 * * 1"' in said.stderr
    typed("schedule", "install", "--with", "cron", "--resident", code=2)
    typed("schedule", "install", "--with", "anacron", code=2)
    assert units(tools) == []
    assert not (typed.get_peer_dir("core") / "settings.toml").exists()


def test_a_resident_is_a_service(typed: PeerCli, tools: FakeSchedulerTools) -> None:
    assert "keeps running" in typed("schedule", "install", "--resident").stdout
    (unit,) = units(tools)
    assert unit.endswith(".service")
    shown = typed("schedule", "show", "--json").json
    assert (shown["running"], shown["current"], shown["resident"]) == (True, True, True)
    assert "run" in shown["command"]


def test_a_damaged_identity_stops_no_other(typed: PeerCli, tools: FakeSchedulerTools) -> None:
    (typed.get_peer_dir("scout") / "identity.json").write_bytes(b"{")
    said = typed("schedule", "install", "--all", "--with", "cron", code=1, env={"PEER_NAME": ""})
    assert "identity.json is damaged" in said.stderr
    assert (tools.crontab or "").count("--spread") == len(NAMES) - 1


def test_who_joins_another_network_under_his_name_goes_on_beating(
    typed: PeerCli, tools: FakeSchedulerTools, tmp_path: Path
) -> None:
    """What was installed before names its share; older units that do not are not current."""
    typed("schedule", "install")
    shown = typed("schedule", "show", "--json").json
    other = str(tmp_path / "other")
    typed("network", "create", other, "--cluster", "lab", "--steward", "kim", "--no-passphrase")
    typed("join", other, "--name", "core")
    typed("tick", "--as", "core", code=2)
    typed(*shown["command"][shown["command"].index("tick") :], env={"PEER_SCHEDULE_SPREAD_S": "0"})
    (service,) = (p for p in (tools.base / "account").rglob("*.service"))
    service.write_text(service.read_text().replace(f' "--network" "{typed.share}"', ""))
    shown = typed("schedule", "show", "--network", str(typed.share), "--json").json
    assert shown["current"] is False


def test_what_the_environment_said_at_an_install_is_what_the_settings_say(typed: PeerCli) -> None:
    """A scheduler's call has no such environment: its heartbeats would announce another time."""
    env = {"PEER_SCHEDULE_CRON": "0 9 * * *", "PEER_SCHEDULE_ACTIVE_HOURS": "08:00-12:00"}
    typed("schedule", "install", "--dry-run", env=env)
    assert not (typed.get_peer_dir("core") / "settings.toml").exists()
    typed("schedule", "install", env=env)
    assert typed("schedule", "show", "--json").json["current"] is True
    typed("tick")
    assert typed("heartbeat", "--json").json["next_tick_s"] > 23 * 3600
    typed("schedule", "install", "--cron", "30 11 * * *", env=env)
    rows = {row["name"]: row["value"] for row in typed("config", "show", "--json").json}
    assert rows["schedule.cron"] == "30 11 * * *"
    assert rows["schedule.active_hours"] == "08:00-12:00"
    for resident in ("", "--resident"):
        words = ["schedule", "install", "--cron", "0 13 * * *", resident]
        assert "never comes due" in typed(*filter(None, words), code=2).stderr


def test_a_status_says_where_nothing_calls_the_peer(typed: PeerCli) -> None:
    nothing = "not scheduled: `peer schedule install`"
    assert nothing in typed("status").stdout
    for scheduler in ("systemd", "cron"):
        typed("schedule", "install", "--with", scheduler)
        assert nothing not in typed("status").stdout
    typed("schedule", "remove")
    assert nothing in typed("status").stdout
    with lock.try_acquire(str(typed.get_peer_dir("core")), lock.DAEMON_LOCK):  # as `peer run` does
        assert nothing not in typed("status").stdout


@pytest.mark.parametrize("words", ["--with systemd", "--with cron", "--resident"])
def test_what_is_told_to_try_works_when_it_is_pasted(
    typed: PeerCli, tools: FakeSchedulerTools, words: str
) -> None:
    """At once, and in a shell that knows nothing of whoever installed it."""
    value = typed("schedule", "install", *words.split(), "--json").json
    assert "--spread" not in value["test"]
    beat = typed.share / "peers/core/heartbeat.json"
    before = beat.read_bytes()
    done = subprocess.run(
        ["/bin/sh", "-c", value["test"]],
        capture_output=True,
        text=True,
        cwd="/",
        check=False,
        env={"PATH": os.environ["PATH"]},
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.startswith("core  tick ")
    assert beat.read_bytes() != before
