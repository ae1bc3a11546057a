"""Each scheduler: installed once and again, changed, moved, removed, and what it refuses."""

from __future__ import annotations

import shlex
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from peer.core.settings import ScheduleSettings
from peer.core.version import PEER_COMMAND
from peer.scheduling import crontab, select, systemd
from peer.scheduling.host import Host
from peer.scheduling.plan import SchedulePlan, Scheduler, SchedulerError
from peer.storage.paths import Identity
from soma_protocol.errors import UsageError
from tests.support.scheduler_tools import FakeSchedulerTools

MINE = ("systemd", "cron", "launchd", "windows")
UNIT = "soma-peer-core.lab.46e1a798"


def everything(base: Path) -> dict[str, bytes]:
    """Every file of an account and of what the tools keep, but for the list of calls."""
    return {
        str(file.relative_to(base)): file.read_bytes()
        for file in base.rglob("*")
        if file.is_file() and file.name != "calls" and file.parent.name != "loaded"
    }


@pytest.mark.parametrize("name", MINE)
def test_installed_twice_is_installed_once_and_removed_is_gone(
    name: str, machine: Host, tools: FakeSchedulerTools, plan: SchedulePlan, tmp_path: Path
) -> None:
    tools.crontab = "MAILTO=kim\n# mine\n5 4 * * * /bin/true\n"
    before = everything(tmp_path)
    one = select.get_scheduler(name, machine, plan.folder)
    assert one.find_problem() is None
    assert one.find_installation(plan.label) is None
    machine.apply_steps(one.plan_install(plan))
    state = one.find_installation(plan.label)
    assert state is not None
    assert state.running
    assert bool(state.next_run) == (name in ("systemd", "windows"))
    tools.clear_calls()
    assert one.plan_install(plan) == []
    machine.apply_steps(one.plan_install(replace(plan, cron="5 * * * *")))
    assert tools.modifying_calls
    assert one.plan_install(replace(plan, cron="5 * * * *")) == []
    other = replace(plan, name="scout", address="scout@lab")
    if name != "windows":  # there the document lies in the identity's own folder
        machine.apply_steps(one.plan_install(other))
        machine.apply_steps(one.plan_removal(other.label))
    assert one.plan_install(replace(plan, cron="5 * * * *")) == []
    machine.apply_steps(one.plan_removal(plan.label))
    assert one.find_installation(plan.label) is None
    assert one.plan_removal(plan.label) == []
    assert everything(tmp_path) == before


@pytest.mark.parametrize("name", MINE)
def test_a_tool_that_fails_is_told_and_the_next_try_finishes(
    name: str, machine: Host, tools: FakeSchedulerTools, plan: SchedulePlan
) -> None:
    tool = {
        "systemd": "systemctl",
        "cron": "crontab",
        "launchd": "launchctl",
        "windows": "schtasks",
    }
    one = select.get_scheduler(name, machine, plan.folder)
    steps = one.plan_install(plan)
    tools.set_error(tool[name], "out of order\nsince today")
    with pytest.raises(SchedulerError, match="failed: out of order since today; mend that"):
        machine.apply_steps(steps)
    tools.set_error(tool[name], "")
    machine.apply_steps(one.plan_install(plan))
    assert one.find_installation(plan.label) is not None
    assert one.plan_install(plan) == []


def test_units_that_systemd_has_not_read_yet_are_not_installed(
    machine: Host, tools: FakeSchedulerTools, plan: SchedulePlan
) -> None:
    """The files are as they should be, the timer runs, and only the reload has failed."""
    one = select.get_scheduler("systemd", machine, plan.folder)
    machine.apply_steps(one.plan_install(plan))
    for other in (replace(plan, cron="5 * * * *"), replace(plan, command=("/bin/other",))):
        steps = one.plan_install(other)
        tools.set_error("systemctl", "no")
        with pytest.raises(SchedulerError):
            machine.apply_steps(steps)
        tools.set_error("systemctl", "")
        assert one.plan_install(other)
        machine.apply_steps(one.plan_install(other))
        assert one.plan_install(other) == []


@pytest.mark.parametrize("name", ["systemd", "launchd", "windows"])
def test_a_resident_takes_the_place_of_ticks_and_gives_it_back(
    name: str, machine: Host, plan: SchedulePlan, tools: FakeSchedulerTools
) -> None:
    one = select.get_scheduler(name, machine, plan.folder)
    stays = replace(plan, is_daemon=True, zone="Europe/Berlin", cron="0 1 * 3 1")
    for made in (plan, stays, plan, stays):
        machine.apply_steps(one.plan_install(made))
        assert one.plan_install(made) == []
        state = one.find_installation(plan.label)
        assert state is not None
        assert state.running
    if name == "systemd":
        assert sorted(p.name for p in tools.base.glob("*able*.soma*")) == [
            f"enabled.{UNIT}.service"
        ]
        assert not (tools.base / f"account/config/systemd/user/{UNIT}.timer").exists()


def test_what_is_installed_moves_from_one_scheduler_to_another(
    machine: Host, tools: FakeSchedulerTools, plan: SchedulePlan
) -> None:
    candidates = select.list_platform_schedulers(machine, plan.folder, "linux")
    by_systemd, by_cron = candidates
    machine.apply_steps(select.plan_install_steps(plan, by_systemd, candidates))
    machine.apply_steps(select.plan_install_steps(plan, by_cron, candidates))
    assert [one.name for one, _ in select.find_installations(candidates, plan.label)] == ["cron"]
    machine.apply_steps(select.plan_install_steps(plan, by_systemd, candidates))
    assert [one.name for one, _ in select.find_installations(candidates, plan.label)] == ["systemd"]
    assert tools.crontab == ""
    assert select.plan_install_steps(plan, by_systemd, candidates) == []
    machine.apply_steps(select.plan_removal_steps(plan.label, candidates))
    assert select.plan_removal_steps(plan.label, candidates) == []


def test_the_best_scheduler_that_works_is_taken(
    machine: Host, tools: FakeSchedulerTools, plan: SchedulePlan
) -> None:
    def taken(platform: str) -> tuple[str, list[str]]:
        chosen, why = select.select_scheduler(
            select.list_platform_schedulers(machine, plan.folder, platform)
        )
        return chosen.name, why

    assert taken("linux") == ("systemd", [])
    assert taken("darwin") == ("launchd", [])
    assert taken("win32") == ("windows", [])
    tools.set_error("systemctl", "Failed to connect to bus: No medium found")
    name, (why,) = taken("linux")
    assert name == "cron"
    for word in ("No medium found", "log in", "XDG_RUNTIME_DIR=/run/user/"):
        assert word in why
    assert "--with" not in why, "it is said beside what was taken instead"
    tools.set_error("crontab", "You (kim) are not allowed to use this program (crontab)")
    with pytest.raises(SchedulerError, match=r"no scheduler can be used: .*are not allowed"):
        taken("linux")
    assert (
        select.find_installations(
            select.list_platform_schedulers(machine, plan.folder, "linux"), plan.label
        )
        == []
    )
    for tool in ("crontab", "launchctl", "schtasks", "systemctl"):
        tools.uninstall(tool)
    for platform in ("linux", "darwin", "win32"):
        with pytest.raises(SchedulerError, match="no scheduler can be used"):
            taken(platform)


def test_lingering_that_is_missing_is_said(
    machine: Host, tools: FakeSchedulerTools, plan: SchedulePlan
) -> None:
    one = select.get_scheduler("systemd", machine, plan.folder)
    assert "loginctl enable-linger" in " ".join(one.build_advice(plan).notes)
    (tools.base / "linger").touch()
    assert one.build_advice(plan).notes == ()


def test_a_cron_that_seems_not_to_run_is_said(
    machine: Host, plan: SchedulePlan, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.scheduling.crontab.PID_FILES", (str(tmp_path / "pid"),))
    one = select.get_scheduler("cron", machine, plan.folder)
    assert "no cron daemon seems to run" in " ".join(one.build_advice(plan).notes)
    (tmp_path / "pid").touch()
    assert "seems" not in " ".join(one.build_advice(plan).notes)


def test_a_crontab_that_cannot_be_read_is_never_written(
    machine: Host, tools: FakeSchedulerTools, plan: SchedulePlan
) -> None:
    one = select.get_scheduler("cron", machine, plan.folder)
    tools.set_error("crontab", "crontab: some disk is broken")
    with pytest.raises(SchedulerError, match="cannot be read"):
        one.plan_install(plan)


@pytest.mark.parametrize(
    "text", ["", "# mine", "# mine\n", "\n\n5 4 * * * x\n\n", "é\u2028\x0c%\n# soma-peer-core: x\n"]
)
def test_what_others_wrote_in_the_crontab_stays_to_the_byte(
    text: str, machine: Host, tools: FakeSchedulerTools, plan: SchedulePlan
) -> None:
    one = select.get_scheduler("cron", machine, plan.folder)
    tools.crontab = text
    machine.apply_steps(one.plan_install(plan))
    ended = text if not text or text.endswith("\n") else text + "\n"
    assert (tools.crontab or "").startswith(ended)
    tools.crontab = (tools.crontab or "") + "6 6 * * * later\n"
    machine.apply_steps(one.plan_install(replace(plan, cron="1 1 * * *")))
    assert (tools.crontab or "").endswith("end\n6 6 * * * later\n")
    machine.apply_steps(one.plan_removal(plan.label))
    assert tools.crontab == ended + "6 6 * * * later\n"


def test_a_remark_of_ours_that_somebody_took_away_stops_us(
    machine: Host, tools: FakeSchedulerTools, plan: SchedulePlan
) -> None:
    one = select.get_scheduler("cron", machine, plan.folder)
    machine.apply_steps(one.plan_install(plan))
    whole = tools.crontab or ""
    for broken in (whole.partition("\n")[2], whole + whole, "".join(whole.splitlines(True)[::-1])):
        tools.crontab = broken
        for change in (lambda: one.plan_install(plan), lambda: one.plan_removal(plan.label)):
            with pytest.raises(SchedulerError, match="crontab -e"):
                change()
        assert tools.crontab == broken


def test_what_cron_cannot_do_is_refused(plan: SchedulePlan) -> None:
    for other, why in (
        (replace(plan, is_daemon=True), "starts nothing that has to stay"),
        (replace(plan, zone="Europe/Berlin"), "not in Europe/Berlin"),
        (replace(plan, log="/" + "x" * 1000), "longer than cron takes"),
        (replace(plan, log="/a\nb"), "control character"),
    ):
        with pytest.raises(UsageError, match=why):
            crontab.render_block(other)


def test_what_the_others_cannot_do_is_refused(machine: Host, plan: SchedulePlan) -> None:
    def refused(name: str, other: SchedulePlan, why: str) -> None:
        with pytest.raises(UsageError, match=why):
            select.get_scheduler(name, machine, plan.folder).render_units(other)

    for name in ("launchd", "windows"):
        refused(name, replace(plan, zone="Europe/Berlin"), "--with systemd")
    refused("launchd", replace(plan, cron="0 6 * 6 1"), r'that can: --cron "0 6 \* \* 1"')
    refused("launchd", replace(plan, cron="0 6 1 6 1"), r'that can: --cron "0 6 1 6 \*"')
    refused("windows", replace(plan, cron="1,2,4,9,11,30 * * * *"), r'that can: --cron "\*/10 ')
    refused("systemd", replace(plan, command=("/bin/a\nb",)), "control character")
    zoned = systemd.render_timer(replace(plan, zone="Europe/Berlin"))
    assert "OnCalendar=*-*-* 0..18/6:0:00 Europe/Berlin\n" in zoned


def identity(name: str) -> Identity:
    return Identity(name=name, cluster="lab", network="46e1a798" * 8, share="/s h", key="k" * 64)


def test_a_plan_is_a_line_that_can_be_typed(tmp_path: Path) -> None:
    made = select.build_plan(str(tmp_path), identity("core"), ScheduleSettings(), home="/h ome")
    options = ("--home", "/h ome", "--as", "core", "--network", "/s h")
    assert made.command == (*PEER_COMMAND, "tick", "--spread", *options)
    assert made.label == UNIT
    other = select.build_plan(
        str(tmp_path), identity("core"), ScheduleSettings(), home="/h ome", is_daemon=True
    )
    assert other.command == (*PEER_COMMAND, "run", *options)
    for plan in (made, other):
        assert shlex.split(plan.test_command_line) == [*PEER_COMMAND, "tick", *options]
    assert select.override_cron(ScheduleSettings(), "1 2 * * *").cron == "1 2 * * *"
    assert select.override_cron(ScheduleSettings(), None) == ScheduleSettings()


def test_a_tool_that_hangs_or_cannot_run_is_a_failure(
    tools: FakeSchedulerTools, machine: Host, monkeypatch: pytest.MonkeyPatch, plan: SchedulePlan
) -> None:
    monkeypatch.setattr("peer.scheduling.host.TOOL_TIMEOUT_S", 0.2)
    script = tools.base / "bin" / "crontab"
    script.write_text(f"#!{sys.executable} -IS\nimport time\ntime.sleep(60)\n")
    assert (
        machine.run_tool(["crontab", "-l"]).error_summary == "crontab did not answer within 0.2 s"
    )
    script.write_text("#!/nowhere/at/all\n")
    assert "cannot be run" in machine.run_tool(["crontab", "-l"]).error_summary
    assert machine.run_tool(["no-such-tool"]).exit_code == 127


def test_files_that_cannot_be_written_are_told_in_one_line(
    tools: FakeSchedulerTools, machine: Host, plan: SchedulePlan
) -> None:
    one: Scheduler = select.get_scheduler("systemd", machine, plan.folder)
    (tools.base / "account").write_text("no folder")
    with pytest.raises(SchedulerError, match=r"cannot be changed .*; check who owns it"):
        machine.apply_steps(one.plan_install(plan))
