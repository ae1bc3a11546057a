"""Schedule ticks with Windows Task Scheduler, by passing task XML ([MS-TSCH] 2.5) to `schtasks`.

A task has at most 48 triggers. Each trigger normally covers evenly spaced times within one hour, so
a daylight saving change, which moves whole hours, does not shift them. If that needs too many
triggers, each covers evenly spaced times of the whole day, which such a change may shift. A missed
run is caught up once (`StartWhenAvailable`).
"""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Sequence
from typing import NamedTuple
from xml.etree import ElementTree

from peer.service.scheduling.cron_fields import CronFields
from peer.service.scheduling.host import Host
from peer.service.scheduling.plan import (
    UNIT_PREFIX,
    Installation,
    InstallStep,
    RemoveFile,
    RunCommand,
    ScheduleAdvice,
    SchedulePlan,
    WriteFile,
    require_local_time_zone,
)
from soma_protocol.errors import UsageError

MAX_TRIGGERS = 48
NAMESPACE = "http://schemas.microsoft.com/windows/2004/02/mit/task"
ENCODING = "utf-16"
START = "2026-01-01"  # The triggers' start date. Any date in the past works.
DAYS = ("Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday")


class Repetition(NamedTuple):
    """A series of `times` evenly spaced run times within a day, in minutes after midnight."""

    first_minute: int
    step_minutes: int
    times: int


class TaskScheduler:
    """The `Scheduler` that manages a task of the current user in Windows Task Scheduler."""

    name = "windows"

    def __init__(self, host: Host, folder: str) -> None:
        """Store the task's XML file in `folder`, the identity's directory."""
        self._host = host
        self._folder = folder

    def find_problem(self) -> str | None:
        """Return why Task Scheduler cannot be used on this machine, or None if it can."""
        if not self._host.has_tool("schtasks"):
            return (
                "`schtasks` was not found (it needs Windows); use --scheduler systemd or "
                "--scheduler cron"
            )
        return None

    def render_units(self, plan: SchedulePlan) -> dict[str, str]:
        """Return the task XML for a plan, keyed by location."""
        require_local_time_zone(plan, "Task Scheduler")
        return {self._get_xml_path(): render_task_xml(plan)}

    def plan_install(self, plan: SchedulePlan) -> list[InstallStep]:
        """Return the remaining steps to install a plan as a Windows task; none if it is current."""
        ((path, text),) = self.render_units(plan).items()
        if self._host.read_file(path, ENCODING) == text and self._is_registered(plan.label):
            return []
        create = ("schtasks", "/Create", "/TN", plan.label, "/XML", path, "/F")
        return [WriteFile(path, text, ENCODING), RunCommand(create)]

    def plan_removal(self, label: str) -> list[InstallStep]:
        """Return the steps that remove the named schedule from Task Scheduler."""
        steps: list[InstallStep] = []
        if self._is_registered(label):
            steps.append(RunCommand(("schtasks", "/Delete", "/TN", label, "/F")))
        if self._host.read_file(self._get_xml_path(), ENCODING) is not None:
            steps.append(RemoveFile(self._get_xml_path()))
        return steps

    def find_installation(self, label: str) -> Installation | None:
        """Return the state of the named Windows task, or None if it is not installed."""
        result = self._host.run_tool(["schtasks", "/Query", "/TN", label, "/FO", "LIST"])
        if result.exit_code:
            return None
        properties = dict(line.split(":", 1) for line in result.stdout.splitlines() if ":" in line)
        next_run = properties.get("Next Run Time", "").strip()
        return Installation(
            files=(self._get_xml_path(),),
            command=self._read_command(label),
            next_run=next_run or None,
        )

    def list_labels(self) -> list[str]:
        """Return the names of this program's jobs, for any home."""
        listing = self._host.run_tool(["schtasks", "/Query", "/FO", "CSV", "/NH"]).stdout
        return re.findall(rf"{UNIT_PREFIX}[\w.-]+", listing)

    def build_start_command(self, label: str) -> list[str]:
        """Return nothing, because the service is a detached process on Windows."""
        return []

    def build_advice(self, plan: SchedulePlan) -> ScheduleAdvice:
        """Return the log location, test command and caveats for a schedule in Task Scheduler."""
        return ScheduleAdvice(
            log=(
                f"log/peer.jsonl in the directory of {plan.name}; for the start times, see "
                f"Event Viewer, TaskScheduler/Operational, task {plan.label}"
            ),
            test=subprocess.list2cmdline(plan.test_command),
            notes=("the schedule runs only while you are logged in",),
        )

    def _read_command(self, label: str) -> tuple[str, ...]:
        """Return a task's command, preferably from its file: `schtasks` garbles non-ASCII text."""
        text = self._host.read_file(self._get_xml_path(), ENCODING)
        text = text or self._host.run_tool(["schtasks", "/Query", "/TN", label, "/XML"]).stdout
        try:
            task = ElementTree.fromstring(text)
        except (ElementTree.ParseError, ValueError):
            return ()
        words = re.findall(r'"[^"]*"|\S+', task.findtext(".//{*}Arguments", ""))
        return (task.findtext(".//{*}Command", ""), *(word.strip('"') for word in words))

    def _get_xml_path(self) -> str:
        return f"{self._folder}/schedule.xml"

    def _is_registered(self, label: str) -> bool:
        return self._host.run_tool(["schtasks", "/Query", "/TN", label]).exit_code == 0


def plan_triggers(fields: CronFields) -> list[Repetition]:
    """Return the times of each Task Scheduler trigger; raise `UsageError` for too many."""
    by_hour = [
        Repetition(hour * 60 + run.first_minute, run.step_minutes, run.times)
        for hour in fields.hours
        for run in _split_into_runs(fields.minutes)
    ]
    by_day = _split_into_runs(
        sorted(hour * 60 + minute for hour in fields.hours for minute in fields.minutes)
    )
    for runs in (by_hour, by_day):
        if len(runs) <= MAX_TRIGGERS:
            return runs
    raise UsageError(
        f"Task Scheduler allows at most {MAX_TRIGGERS} triggers per task",
        "choose evenly spaced times with --cron",
    )


def render_task_xml(plan: SchedulePlan) -> str:
    """Return the Task Scheduler XML for a plan, with elements in the schema's order."""
    task = ElementTree.Element("Task", {"version": "1.2", "xmlns": NAMESPACE})
    registration = ElementTree.SubElement(task, "RegistrationInfo")
    _add_text_element(registration, "Description", plan.description)
    _add_triggers(ElementTree.SubElement(task, "Triggers"), plan)
    principal = ElementTree.SubElement(
        ElementTree.SubElement(task, "Principals"), "Principal", {"id": "Author"}
    )
    _add_text_element(principal, "LogonType", "InteractiveToken")
    _add_text_element(principal, "RunLevel", "LeastPrivilege")
    _add_settings(ElementTree.SubElement(task, "Settings"))
    actions = ElementTree.SubElement(task, "Actions", {"Context": "Author"})
    action = ElementTree.SubElement(actions, "Exec")
    _add_text_element(action, "Command", _prefer_pythonw(plan.command[0]))
    _add_text_element(action, "Arguments", subprocess.list2cmdline(plan.command[1:]))
    ElementTree.indent(task)
    declaration = '<?xml version="1.0" encoding="UTF-16"?>\n'
    return declaration + ElementTree.tostring(task, encoding="unicode") + "\n"


def _add_settings(parent: ElementTree.Element) -> None:
    _add_text_element(parent, "MultipleInstancesPolicy", "IgnoreNew")
    _add_text_element(parent, "DisallowStartIfOnBatteries", "false")
    _add_text_element(parent, "StopIfGoingOnBatteries", "false")
    _add_text_element(parent, "StartWhenAvailable", "true")
    _add_text_element(parent, "ExecutionTimeLimit", "PT12H")


def _add_triggers(parent: ElementTree.Element, plan: SchedulePlan) -> None:
    fields = plan.expand_cron()
    for run in plan_triggers(fields):
        trigger = _add_calendar_trigger(parent, run)
        if fields.weekdays is None:
            _add_text_element(ElementTree.SubElement(trigger, "ScheduleByDay"), "DaysInterval", "1")
            continue
        week = ElementTree.SubElement(trigger, "ScheduleByWeek")
        _add_text_element(week, "WeeksInterval", "1")
        days = ElementTree.SubElement(week, "DaysOfWeek")
        for day in fields.weekdays:
            ElementTree.SubElement(days, DAYS[day])


def _add_calendar_trigger(parent: ElementTree.Element, run: Repetition) -> ElementTree.Element:
    """Add a trigger with its start time and repetition. The caller adds the days."""
    trigger = ElementTree.SubElement(parent, "CalendarTrigger")
    _add_text_element(trigger, "Enabled", "true")
    _add_text_element(
        trigger,
        "StartBoundary",
        f"{START}T{run.first_minute // 60:02}:{run.first_minute % 60:02}:00",
    )
    if run.times > 1:
        repetition = ElementTree.SubElement(trigger, "Repetition")
        _add_text_element(repetition, "Interval", f"PT{run.step_minutes}M")
        # A run exactly at the end of the duration is not guaranteed, so add 30 seconds.
        _add_text_element(repetition, "Duration", f"PT{run.step_minutes * (run.times - 1)}M30S")
        _add_text_element(repetition, "StopAtDurationEnd", "false")
    return trigger


def _prefer_pythonw(program: str) -> str:
    """Return `pythonw.exe` if it is next to `python.exe`, so that ticks open no console window."""
    folder, name = os.path.split(program)
    pythonw = os.path.join(folder, "pythonw.exe")
    return pythonw if name.lower() == "python.exe" and os.path.exists(pythonw) else program


def _split_into_runs(minutes: Sequence[int]) -> list[Repetition]:
    """Split ascending minutes greedily into runs of evenly spaced values."""
    runs = list[Repetition]()
    remaining = list(minutes)
    while remaining:
        step = remaining[1] - remaining[0] if len(remaining) > 1 else 1
        count = 1
        while count < len(remaining) and remaining[count] - remaining[count - 1] == step:
            count += 1
        runs.append(Repetition(remaining[0], step, count))
        del remaining[:count]
    return runs


def _add_text_element(parent: ElementTree.Element, name: str, text: str) -> None:
    ElementTree.SubElement(parent, name).text = text
