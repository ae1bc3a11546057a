"""Installing, updating, moving and removing a schedule with each scheduler."""

from __future__ import annotations

import shlex
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from peer.kernel.base.config.settings import ScheduleSettings
from peer.kernel.base.version import PEER_COMMAND
from peer.kernel.storage.paths import Identity
from peer.service.scheduling import crontab, select, systemd
from peer.service.scheduling.host import Host
from peer.service.scheduling.plan import SchedulePlan, Scheduler, SchedulerError
from soma_protocol.errors import UsageError
from tests.support.scheduler_tools import FakeSchedulerTools

SCHEDULERS = ("systemd", "cron", "launchd", "windows")
UNIT = "soma-peer-core.lab.46e1a798"


def snapshot_files(base: Path) -> dict[str, bytes]:
    """Return the content of all files of the account and the fake tools, except the call log."""
    return {
        str(file.relative_to(base)): file.read_bytes()
        for file in base.rglob("*")
        if file.is_file() and file.name != "calls" and file.parent.name != "loaded"
    }


@pytest.mark.integration
@pytest.mark.parametrize("name", SCHEDULERS)
def test_install_is_idempotent_and_remove_restores_all_files(
    name: str, host: Host, tools: FakeSchedulerTools, plan: SchedulePlan, tmp_path: Path
) -> None:
    tools.crontab = "MAILTO=kim\n# mine\n5 4 * * * /bin/true\n"
    before = snapshot_files(tmp_path)
    scheduler = select.get_scheduler(name, host, plan.folder)
    assert scheduler.find_problem() is None
    assert scheduler.find_installation(plan.label) is None
    host.apply_steps(scheduler.plan_install(plan))
    state = scheduler.find_installation(plan.label)
    assert state is not None
    assert state.running
    assert bool(state.next_run) == (name in ("systemd", "windows"))
    tools.clear_calls()
    assert scheduler.plan_install(plan) == []
    host.apply_steps(scheduler.plan_install(replace(plan, cron="5 * * * *")))
    assert tools.modifying_calls
    assert scheduler.plan_install(replace(plan, cron="5 * * * *")) == []
    other = replace(plan, name="scout", address="scout@lab")
    if name != "windows":  # On Windows, both plans would share one XML file.
        host.apply_steps(scheduler.plan_install(other))
        host.apply_steps(scheduler.plan_removal(other.label))
    assert scheduler.plan_install(replace(plan, cron="5 * * * *")) == []
    host.apply_steps(scheduler.plan_removal(plan.label))
    assert scheduler.find_installation(plan.label) is None
    assert scheduler.plan_removal(plan.label) == []
    assert snapshot_files(tmp_path) == before


@pytest.mark.integration
@pytest.mark.parametrize("name", SCHEDULERS)
def test_failing_scheduler_tool_raises_and_retry_completes_the_install(
    name: str, host: Host, tools: FakeSchedulerTools, plan: SchedulePlan
) -> None:
    tool = {
        "systemd": "systemctl",
        "cron": "crontab",
        "launchd": "launchctl",
        "windows": "schtasks",
    }
    scheduler = select.get_scheduler(name, host, plan.folder)
    steps = scheduler.plan_install(plan)
    tools.set_error(tool[name], "out of order\nsince today")
    with pytest.raises(SchedulerError, match="out of order since today;"):
        host.apply_steps(steps)
    tools.set_error(tool[name], "")
    host.apply_steps(scheduler.plan_install(plan))
    assert scheduler.find_installation(plan.label) is not None
    assert scheduler.plan_install(plan) == []


@pytest.mark.integration
def test_systemd_install_is_incomplete_until_reload_succeeds(
    host: Host, tools: FakeSchedulerTools, plan: SchedulePlan
) -> None:
    """The files are current and the timer is active; only the reload has failed."""
    scheduler = select.get_scheduler("systemd", host, plan.folder)
    host.apply_steps(scheduler.plan_install(plan))
    for other in (replace(plan, cron="5 * * * *"), replace(plan, command=("/bin/other",))):
        steps = scheduler.plan_install(other)
        tools.set_error("systemctl", "no")
        with pytest.raises(SchedulerError):
            host.apply_steps(steps)
        tools.set_error("systemctl", "")
        assert scheduler.plan_install(other)
        host.apply_steps(scheduler.plan_install(other))
        assert scheduler.plan_install(other) == []


@pytest.mark.integration
@pytest.mark.parametrize("name", ["systemd", "launchd"])
def test_service_is_installed_and_removed_independently_of_the_tick(
    name: str, host: Host, plan: SchedulePlan
) -> None:
    scheduler = select.get_scheduler(name, host, plan.folder)
    daemon_plan = replace(plan, is_daemon=True, zone="Europe/Berlin", cron="0 1 * 3 1")
    for target in (plan, daemon_plan):
        host.apply_steps(scheduler.plan_install(target))
        assert scheduler.plan_install(target) == []
        state = scheduler.find_installation(target.label)
        assert state is not None
        assert state.running
    assert sorted(scheduler.list_labels()) == [plan.label, daemon_plan.label]
    host.apply_steps(scheduler.plan_removal(daemon_plan.label))
    assert scheduler.list_labels() == [plan.label]
    assert scheduler.plan_install(plan) == []


@pytest.mark.integration
def test_installing_with_another_scheduler_removes_the_previous_job(
    host: Host, tools: FakeSchedulerTools, plan: SchedulePlan
) -> None:
    candidates = select.list_platform_schedulers(host, plan.folder, "linux")
    by_systemd, by_cron = candidates
    host.apply_steps(select.plan_install_steps(plan, by_systemd, candidates))
    host.apply_steps(select.plan_install_steps(plan, by_cron, candidates))
    assert [
        scheduler.name for scheduler, _ in select.find_installations(candidates, plan.label)
    ] == ["cron"]
    host.apply_steps(select.plan_install_steps(plan, by_systemd, candidates))
    assert [
        scheduler.name for scheduler, _ in select.find_installations(candidates, plan.label)
    ] == ["systemd"]
    assert tools.crontab == ""
    assert select.plan_install_steps(plan, by_systemd, candidates) == []
    host.apply_steps(select.plan_removal_steps(plan.label, candidates))
    assert select.plan_removal_steps(plan.label, candidates) == []


@pytest.mark.integration
def test_first_working_scheduler_is_selected(
    host: Host, tools: FakeSchedulerTools, plan: SchedulePlan
) -> None:
    def select_for(platform: str) -> tuple[str, list[str]]:
        chosen, problems = select.select_scheduler(
            select.list_platform_schedulers(host, plan.folder, platform)
        )
        return chosen.name, problems

    assert select_for("linux") == ("systemd", [])
    assert select_for("darwin") == ("launchd", [])
    assert select_for("win32") == ("windows", [])
    tools.set_error("systemctl", "Failed to connect to bus: No medium found")
    name, (problem,) = select_for("linux")
    assert name == "cron"
    for word in ("No medium found", "log in", "XDG_RUNTIME_DIR=/run/user/"):
        assert word in problem
    assert "--scheduler" not in problem, "it is shown next to the selected fallback"
    tools.set_error("crontab", "You (kim) are not allowed to use this program (crontab)")
    with pytest.raises(SchedulerError, match=r"systemd.*are not allowed"):
        select_for("linux")
    assert (
        select.find_installations(
            select.list_platform_schedulers(host, plan.folder, "linux"), plan.label
        )
        == []
    )
    for tool in ("crontab", "launchctl", "schtasks", "systemctl"):
        tools.uninstall(tool)
    for platform in ("linux", "darwin", "win32"):
        with pytest.raises(SchedulerError, match="no scheduler is available"):
            select_for(platform)


@pytest.mark.integration
def test_systemd_advice_mentions_linger_only_if_it_is_disabled(
    host: Host, tools: FakeSchedulerTools, plan: SchedulePlan
) -> None:
    scheduler = select.get_scheduler("systemd", host, plan.folder)
    assert "loginctl enable-linger" in " ".join(scheduler.build_advice(plan).notes)
    (tools.base / "linger").touch()
    assert scheduler.build_advice(plan).notes == ()


def test_cron_install_advice_warns_only_if_the_cron_service_is_not_running(
    host: Host, plan: SchedulePlan, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.service.scheduling.crontab.PID_FILES", (str(tmp_path / "pid"),))
    scheduler = select.get_scheduler("cron", host, plan.folder)
    assert "service cron start" in " ".join(scheduler.build_advice(plan).notes)
    (tmp_path / "pid").touch()
    assert "service cron start" not in " ".join(scheduler.build_advice(plan).notes)


@pytest.mark.integration
def test_unreadable_crontab_is_never_written(
    host: Host, tools: FakeSchedulerTools, plan: SchedulePlan
) -> None:
    scheduler = select.get_scheduler("cron", host, plan.folder)
    tools.set_error("crontab", "crontab: some disk is broken")
    with pytest.raises(SchedulerError, match="some disk is broken"):
        scheduler.plan_install(plan)


@pytest.mark.integration
@pytest.mark.parametrize(
    "text", ["", "# mine", "# mine\n", "\n\n5 4 * * * x\n\n", "é\u2028\x0c%\n# soma-peer-core: x\n"]
)
def test_user_crontab_lines_are_preserved_byte_for_byte(
    text: str, host: Host, tools: FakeSchedulerTools, plan: SchedulePlan
) -> None:
    scheduler = select.get_scheduler("cron", host, plan.folder)
    tools.crontab = text
    host.apply_steps(scheduler.plan_install(plan))
    terminated = text if not text or text.endswith("\n") else text + "\n"
    assert (tools.crontab or "").startswith(terminated)
    tools.crontab = (tools.crontab or "") + "6 6 * * * later\n"
    host.apply_steps(scheduler.plan_install(replace(plan, cron="1 1 * * *")))
    assert (tools.crontab or "").endswith("end\n6 6 * * * later\n")
    host.apply_steps(scheduler.plan_removal(plan.label))
    assert tools.crontab == terminated + "6 6 * * * later\n"


@pytest.mark.integration
def test_crontab_with_damaged_begin_and_end_lines_is_never_changed(
    host: Host, tools: FakeSchedulerTools, plan: SchedulePlan
) -> None:
    scheduler = select.get_scheduler("cron", host, plan.folder)
    host.apply_steps(scheduler.plan_install(plan))
    original = tools.crontab or ""
    for broken in (
        original.partition("\n")[2],
        original + original,
        "".join(original.splitlines(True)[::-1]),
    ):
        tools.crontab = broken
        for change in (
            lambda: scheduler.plan_install(plan),
            lambda: scheduler.plan_removal(plan.label),
        ):
            with pytest.raises(SchedulerError, match="crontab -e"):
                change()
        assert tools.crontab == broken


def test_cron_scheduler_rejects_other_time_zones_and_invalid_commands(
    plan: SchedulePlan,
) -> None:
    for other, message in (
        (replace(plan, zone="Europe/Berlin"), "not Europe/Berlin"),
        (replace(plan, log="/" + "x" * 1000), "too long for cron"),
        (replace(plan, log="/a\nb"), "control character"),
    ):
        with pytest.raises(UsageError, match=message):
            crontab.render_block(other)


def test_launchd_windows_and_systemd_reject_unsupported_jobs_with_an_explanation(
    host: Host, plan: SchedulePlan
) -> None:
    def assert_rejected(name: str, other: SchedulePlan, message: str) -> None:
        with pytest.raises(UsageError, match=message):
            select.get_scheduler(name, host, plan.folder).render_units(other)

    for name in ("launchd", "windows"):
        assert_rejected(name, replace(plan, zone="Europe/Berlin"), "--scheduler systemd")
    assert_rejected("launchd", replace(plan, cron="*/2 8-19 * * 1-5"), "1,440 entries")
    assert_rejected("windows", replace(plan, cron="1,2,4,9,11,30 * * * *"), "48 triggers")
    assert_rejected("systemd", replace(plan, command=("/bin/a\nb",)), "control character")
    zoned = systemd.render_timer(replace(plan, zone="Europe/Berlin"))
    assert "OnCalendar=*-*-* 0..18/6:0:00 Europe/Berlin\n" in zoned


def make_identity(name: str) -> Identity:
    return Identity(name=name, cluster="lab", network="46e1a798" * 8, share="/s h", key="k" * 64)


def test_scheduled_command_names_the_home_peer_and_network(tmp_path: Path) -> None:
    tick_plan = select.build_plan(
        str(tmp_path), make_identity("core"), ScheduleSettings(), home="/h ome"
    )
    options = ("--home", "/h ome", "--as", "core", "--network", "/s h")
    assert tick_plan.command == (*PEER_COMMAND, "tick", "--spread", *options)
    assert tick_plan.label == UNIT
    daemon_plan = select.build_plan(
        str(tmp_path), make_identity("core"), ScheduleSettings(), home="/h ome", is_daemon=True
    )
    assert daemon_plan.command == (*PEER_COMMAND, "run", "--service", *options)
    for plan in (tick_plan, daemon_plan):
        assert shlex.split(plan.test_command_line) == [*PEER_COMMAND, "tick", *options]
    assert select.override_cron(ScheduleSettings(), "1 2 * * *").cron == "1 2 * * *"
    assert select.override_cron(ScheduleSettings(), None) == ScheduleSettings()


@pytest.mark.integration
def test_hanging_or_unrunnable_scheduler_program_is_reported_as_a_failure(
    tools: FakeSchedulerTools, host: Host, monkeypatch: pytest.MonkeyPatch, plan: SchedulePlan
) -> None:
    monkeypatch.setattr("peer.service.scheduling.host.TOOL_TIMEOUT_S", 0.2)
    script = tools.base / "bin" / "crontab"
    script.write_text(f"#!{sys.executable} -IS\nimport time\ntime.sleep(60)\n")
    assert "0.2 s" in host.run_tool(["crontab", "-l"]).error_summary
    script.write_text("#!/nowhere/at/all\n")
    assert "cannot run" in host.run_tool(["crontab", "-l"]).error_summary
    assert host.run_tool(["no-such-tool"]).exit_code == 127


@pytest.mark.integration
def test_unwritable_unit_file_raises_scheduler_error(
    tools: FakeSchedulerTools, host: Host, plan: SchedulePlan
) -> None:
    scheduler: Scheduler = select.get_scheduler("systemd", host, plan.folder)
    (tools.base / "account").write_text("no folder")
    with pytest.raises(SchedulerError, match="account"):
        host.apply_steps(scheduler.plan_install(plan))


@pytest.mark.integration
@pytest.mark.parametrize("name", ["systemd", "cron", "launchd", "windows"])
def test_installed_command_is_read_back(name: str, host: Host, plan: SchedulePlan) -> None:
    command = ("/my $py 100% ü/python", "peer", "tick", "--home", "/kay's home")
    scheduler = select.get_scheduler(name, host, plan.folder)
    host.apply_steps(scheduler.plan_install(replace(plan, command=command)))
    state = scheduler.find_installation(plan.label)
    assert state is not None
    assert state.command[: len(command)] == command
