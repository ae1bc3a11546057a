"""Generated scheduler files preserve unusual arguments and have the format that schedulers read."""

from __future__ import annotations

import ast
import os
import plistlib
import re
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

import psutil
import pytest

from peer.service.scheduling import crontab, launchd, select, systemd, windows
from peer.service.scheduling.host import Host
from peer.service.scheduling.plan import SchedulePlan

UNUSUAL_ARGUMENTS = (
    "a b",
    "100%",
    'q"uote',
    "it's",
    "$HOME ${PATH}",
    "back\\slash",
    "end\\",
    "ünï→",
    "",
    "%%",
    '\\"',
    "*",
    "#x",
    "a;b",
)
UNIT = "soma-peer-core.lab.46e1a798"


def test_systemd_unit_preserves_unusual_arguments(plan: SchedulePlan) -> None:
    program = "/opt/my $py 100%/python"
    text = systemd.render_service(replace(plan, command=(program, *UNUSUAL_ARGUMENTS)))
    line = next(line for line in text.splitlines() if line.startswith("ExecStart="))
    path, argv0, *rest = _split_systemd_command(line.removeprefix("ExecStart=").removeprefix("@"))
    assert path == program
    assert not any("$" in word.replace("$$", "") for word in (argv0, *rest))
    assert [word.replace("$$", "$") for word in (argv0, *rest)] == [program, *UNUSUAL_ARGUMENTS]


def _split_systemd_command(line: str) -> list[str]:
    """Split a command per systemd.service(5): quotes, backslash escapes, then `%%`."""
    arguments = re.findall(r'"((?:[^"\\]|\\.)*)"(?: |\Z)', line)
    return [re.sub(r"\\(.)", r"\1", word).replace("%%", "%") for word in arguments]


@pytest.mark.integration
def test_crontab_line_preserves_unusual_arguments_through_the_shell(
    plan: SchedulePlan, tmp_path: Path
) -> None:
    program = tmp_path / "a b%" / "it's"
    program.parent.mkdir()
    program.write_text(f"#!{sys.executable} -IS\nimport sys\nprint(sys.argv)")
    program.chmod(0o755)
    log = str(tmp_path / "lo g%.txt")
    custom_plan = replace(plan, command=(str(program), *UNUSUAL_ARGUMENTS), log=log)
    line = crontab.render_block(custom_plan).splitlines()[1].split(None, 5)[5]
    assert not re.search(r"(?<!\\)%", line)
    subprocess.run(["/bin/sh", "-c", line.replace("\\%", "%")], check=True, cwd=tmp_path)
    assert ast.literal_eval(Path(log).read_text()) == [str(program), *UNUSUAL_ARGUMENTS]


def test_launchd_plist_preserves_unusual_arguments_and_has_expected_keys(
    plan: SchedulePlan, host: Host
) -> None:
    custom_plan = replace(plan, command=("/o p/<&>", *UNUSUAL_ARGUMENTS), cron="5 6 * * 1,3")
    scheduler = select.get_scheduler("launchd", host, plan.folder)
    ((path, text),) = scheduler.render_units(custom_plan).items()
    assert path.endswith(f"/Library/LaunchAgents/{UNIT}.plist")
    assert plistlib.loads(text.encode()) == {
        "Label": UNIT,
        "AbandonProcessGroup": True,
        "ProgramArguments": ["/o p/<&>", *UNUSUAL_ARGUMENTS],
        "StandardOutPath": plan.log,
        "StandardErrorPath": plan.log,
        "ProcessType": "Interactive",
        "MaterializeDatalessFiles": True,
        "EnvironmentVariables": {"USER": psutil.Process().username(), "SOMA_LAUNCHD_JOB": "1"},
        "StartCalendarInterval": [
            {"Weekday": 1, "Hour": 6, "Minute": 5},
            {"Weekday": 3, "Hour": 6, "Minute": 5},
        ],
    }
    daemon_plist = launchd.build_plist(replace(plan, is_daemon=True))
    assert daemon_plist["KeepAlive"] == {"SuccessfulExit": False}
    assert daemon_plist["RunAtLoad"] is True
    assert "StartCalendarInterval" not in daemon_plist


def test_windows_task_preserves_unusual_arguments(plan: SchedulePlan) -> None:
    root = _parse_task_xml(replace(plan, command=("C:\\my py\\python.exe", *UNUSUAL_ARGUMENTS)))
    action = root.find(f"{{{windows.NAMESPACE}}}Actions/*")
    assert action is not None
    program, arguments = (child.text for child in action)
    assert program == "C:\\my py\\python.exe"
    assert _split_windows_command(arguments or "") == list(UNUSUAL_ARGUMENTS)


def test_windows_task_uses_pythonw_to_avoid_a_console(
    plan: SchedulePlan, host: Host, tmp_path: Path
) -> None:
    """The test command still uses a console, and the log hint names the file."""

    def get_command(name: str) -> str | None:
        task = _parse_task_xml(replace(plan, command=(str(tmp_path / name), "-m", "peer")))
        action = task.find(f"{{{windows.NAMESPACE}}}Actions/*")
        assert action is not None
        return action[0].text

    assert get_command("python.exe") == str(tmp_path / "python.exe")
    (tmp_path / "pythonw.exe").touch()
    assert get_command("python.exe") == str(tmp_path / "pythonw.exe")
    assert get_command("peer.exe") == str(tmp_path / "peer.exe")
    advice = select.get_scheduler("windows", host, plan.folder).build_advice(plan)
    assert _split_windows_command(advice.test) == list(plan.test_command)
    assert "log/peer.jsonl" in advice.log
    assert "TaskScheduler/Operational" in advice.log


def _parse_task_xml(plan: SchedulePlan) -> ElementTree.Element:
    """Parse a plan's XML as Windows reads it: UTF-16 with a byte order mark."""
    return ElementTree.fromstring(windows.render_task_xml(plan).encode("utf-16"))


def _split_windows_command(line: str) -> list[str]:
    """Split arguments by the rules of CommandLineToArgvW."""
    arguments = []
    word = ""
    quoted = False
    has_started = False
    slashes = 0
    for char in line + " ":
        if char == "\\":
            slashes += 1
            has_started = True
            continue
        if char == '"':
            word += "\\" * (slashes // 2)
            if slashes % 2:
                word += '"'
            else:
                quoted = not quoted
            has_started = True
        else:
            word += "\\" * slashes
            if char in " \t" and not quoted:
                if has_started or word:
                    arguments.append(word)
                word = ""
                has_started = False
            else:
                word += char
        slashes = 0
    return arguments


# The order in which [MS-TSCH] 2.5 demands the elements of a sequence; the rest is `xs:all`.
SEQUENCES = {
    "CalendarTrigger": [
        "Enabled",
        "StartBoundary",
        "EndBoundary",
        "Repetition",
        "ExecutionTimeLimit",
        "RandomDelay",
        "ScheduleByDay",
        "ScheduleByWeek",
    ],
    "LogonTrigger": ["Enabled", "UserId"],
    "Exec": ["Command", "Arguments", "WorkingDirectory"],
}
CHILDREN = {
    "Task": {"RegistrationInfo", "Triggers", "Settings", "Data", "Principals", "Actions"},
    "RegistrationInfo": {"Description"},
    "Triggers": {"CalendarTrigger", "LogonTrigger"},
    "Repetition": {"Interval", "Duration", "StopAtDurationEnd"},
    "ScheduleByDay": {"DaysInterval"},
    "ScheduleByWeek": {"WeeksInterval", "DaysOfWeek"},
    "DaysOfWeek": set(windows.DAYS),
    "Principals": {"Principal"},
    "Principal": {"LogonType", "RunLevel"},
    "Settings": {
        "RestartOnFailure",
        "MultipleInstancesPolicy",
        "DisallowStartIfOnBatteries",
        "StopIfGoingOnBatteries",
        "StartWhenAvailable",
        "ExecutionTimeLimit",
    },
    "RestartOnFailure": {"Interval", "Count"},
    "Actions": {"Exec"},
}


@pytest.mark.parametrize("cron", ["0 */6 * * *", "*/5 9-17 * * 1-5", "5 5 * * 0"])
def test_windows_task_xml_follows_schema_elements_and_order(cron: str, plan: SchedulePlan) -> None:
    root = _parse_task_xml(replace(plan, cron=cron))
    assert root.tag == f"{{{windows.NAMESPACE}}}Task"
    assert root.get("version") == "1.2"
    for parent in root.iter():
        name = parent.tag.rpartition("}")[2]
        children = [child.tag.rpartition("}")[2] for child in parent]
        order = SEQUENCES.get(name)
        if order is not None:
            assert children == sorted(children, key=order.index)
        elif children:
            assert set(children) <= CHILDREN[name], name
        if children and name != "Triggers":
            assert len(children) == len(set(children)), name
    context = root.find(f"{{{windows.NAMESPACE}}}Actions")
    assert context is not None
    assert context.get("Context") == "Author"


@pytest.mark.integration
@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="no systemd-analyze here")
@pytest.mark.parametrize("is_daemon", [False, True])
@pytest.mark.parametrize("cron", ["0 */6 * * *", "*/7 1-5,9 * * mon"])
def test_systemd_analyze_accepts_the_generated_units(
    cron: str, is_daemon: bool, plan: SchedulePlan, tmp_path: Path
) -> None:
    program = tmp_path / "my $py 100% ü" / "python"
    program.parent.mkdir()
    program.symlink_to(sys.executable)
    custom_plan = replace(
        plan,
        command=(str(program), *UNUSUAL_ARGUMENTS),
        cron=cron,
        is_daemon=is_daemon,
        zone="Europe/Berlin",
    )
    scheduler = systemd.Systemd(Host({"HOME": str(tmp_path), "PATH": os.environ["PATH"]}))
    for path, text in scheduler.render_units(custom_plan).items():
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        Path(path).write_text(text)
    process = subprocess.run(
        ["systemd-analyze", "verify", "--user", *scheduler.render_units(custom_plan)],
        capture_output=True,
        text=True,
        timeout=60,
        env={"XDG_RUNTIME_DIR": str(tmp_path), "HOME": str(tmp_path), "PATH": os.environ["PATH"]},
    )
    assert (process.returncode, process.stderr) == (0, "")
