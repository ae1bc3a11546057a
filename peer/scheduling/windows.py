"""A task of Windows' Task Scheduler: an XML document ([MS-TSCH] 2.5) that `schtasks` is given.

A task has at most 48 triggers. One trigger stands for times of one hour that follow each other in
equal steps (a repetition), so that a change of clocks, which moves whole hours, moves none of
them; where these are too many, for such times of a whole day, which a change of clocks may shift.
A beat that was missed is caught up once (StartWhenAvailable).
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence
from typing import NamedTuple
from xml.etree import ElementTree

from peer.scheduling.cron_fields import CronFields
from peer.scheduling.host import Host
from peer.scheduling.plan import (
    Installation,
    InstallStep,
    RemoveFile,
    RunCommand,
    ScheduleAdvice,
    SchedulePlan,
    WriteFile,
    require_expressible_times,
    require_local_time_zone,
)

MAX_TRIGGERS = 48
NAMESPACE = "http://schemas.microsoft.com/windows/2004/02/mit/task"
ENCODING = "utf-16"
START = "2026-01-01"  # days are counted from here; any day that is over will do
MONTHS = (
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
)
DAYS = ("Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday")


class Repetition(NamedTuple):
    """Minutes of the day in equal steps: `times` of them, from `first` on."""

    first_minute: int
    step_minutes: int
    times: int


class TaskScheduler:
    """The tasks of a user."""

    name = "windows"

    def __init__(self, machine: Host, folder: str) -> None:
        """`folder`: the identity's, where the document that was given is kept."""
        self._machine = machine
        self._folder = folder

    def find_problem(self) -> str | None:
        """See `Scheduler.trouble`."""
        if not self._machine.has_tool("schtasks"):
            return "no `schtasks` here: this is no Windows; --with systemd or --with cron"
        return None

    def can_express(self, slots: tuple[CronFields, ...]) -> bool:
        """See `Scheduler.can`."""
        return plan_triggers(slots) is not None

    def render_units(self, plan: SchedulePlan) -> dict[str, str]:
        """See `Scheduler.units`."""
        if not plan.is_daemon:
            require_local_time_zone(plan, "Task Scheduler")
            require_expressible_times(plan, self, f"a task has at most {MAX_TRIGGERS} triggers")
        return {self._path(): render_task_xml(plan)}

    def plan_install(self, plan: SchedulePlan) -> list[InstallStep]:
        """See `Scheduler.installing`."""
        ((path, text),) = self.render_units(plan).items()
        if self._machine.read_file(path, ENCODING) == text and self._is_registered(plan.label):
            return []
        create = ("schtasks", "/Create", "/TN", plan.label, "/XML", path, "/F")
        return [WriteFile(path, text, ENCODING), RunCommand(create)]

    def plan_removal(self, label: str) -> list[InstallStep]:
        """See `Scheduler.removing`."""
        steps: list[InstallStep] = []
        if self._is_registered(label):
            steps.append(RunCommand(("schtasks", "/Delete", "/TN", label, "/F")))
        if self._machine.read_file(self._path(), ENCODING) is not None:
            steps.append(RemoveFile(self._path()))
        return steps

    def find_installation(self, label: str) -> Installation | None:
        """See `Scheduler.installed`."""
        done = self._machine.run_tool(["schtasks", "/Query", "/TN", label, "/FO", "LIST"])
        if done.exit_code:
            return None
        lines = dict(line.split(":", 1) for line in done.stdout.splitlines() if ":" in line)
        next_run = lines.get("Next Run Time", "").strip()
        return Installation(files=(self._path(),), next_run=next_run or None)

    def build_advice(self, plan: SchedulePlan) -> ScheduleAdvice:
        """See `Scheduler.advice`."""
        return ScheduleAdvice(
            log=f"`peer log --as {plan.name}`; that it was called: Event Viewer,"
            f" TaskScheduler/Operational, task {plan.label}",
            test=subprocess.list2cmdline(plan.test_command),
            notes=("the schedule runs only while you are logged in",),
        )

    def _path(self) -> str:
        return f"{self._folder}/schedule.xml"

    def _is_registered(self, label: str) -> bool:
        return self._machine.run_tool(["schtasks", "/Query", "/TN", label]).exit_code == 0


def plan_triggers(slots: tuple[CronFields, ...]) -> list[tuple[Repetition, CronFields]] | None:
    """The times and days of each trigger; None where they are too many."""
    by_hour = [
        [
            Repetition(hour * 60 + b.first_minute, b.step_minutes, b.times)
            for hour in one.hours
            for b in _split_hour_into_runs(one)
        ]
        for one in slots
    ]
    whole = [
        _split_into_runs(sorted(hour * 60 + minute for hour in one.hours for minute in one.minutes))
        for one in slots
    ]
    for way in (by_hour, whole):
        found = [(b, one) for one, beats in zip(slots, way, strict=True) for b in beats]
        if sum(_count_day_rules(one) for _, one in found) <= MAX_TRIGGERS:
            return found
    return None


def render_task_xml(plan: SchedulePlan) -> str:
    """The XML of a task, elements in the order of the schema."""
    task = ElementTree.Element("Task", {"version": "1.2", "xmlns": NAMESPACE})
    about = ElementTree.SubElement(task, "RegistrationInfo")
    _add_text_element(about, "Description", plan.description)
    _add_triggers(ElementTree.SubElement(task, "Triggers"), plan)
    principal = ElementTree.SubElement(
        ElementTree.SubElement(task, "Principals"), "Principal", {"id": "Author"}
    )
    _add_text_element(principal, "LogonType", "InteractiveToken")
    _add_text_element(principal, "RunLevel", "LeastPrivilege")
    _add_settings(ElementTree.SubElement(task, "Settings"), plan)
    actions = ElementTree.SubElement(task, "Actions", {"Context": "Author"})
    action = ElementTree.SubElement(actions, "Exec")
    _add_text_element(action, "Command", _prefer_pythonw(plan.command[0]))
    _add_text_element(action, "Arguments", subprocess.list2cmdline(plan.command[1:]))
    ElementTree.indent(task)
    head = '<?xml version="1.0" encoding="UTF-16"?>\n'
    return head + ElementTree.tostring(task, encoding="unicode") + "\n"


def _add_settings(parent: ElementTree.Element, plan: SchedulePlan) -> None:
    if plan.is_daemon:
        restart = ElementTree.SubElement(parent, "RestartOnFailure")
        _add_text_element(restart, "Interval", "PT1M")
        _add_text_element(restart, "Count", "255")
    _add_text_element(parent, "MultipleInstancesPolicy", "IgnoreNew")
    _add_text_element(parent, "DisallowStartIfOnBatteries", "false")
    _add_text_element(parent, "StopIfGoingOnBatteries", "false")
    _add_text_element(parent, "StartWhenAvailable", "true")
    _add_text_element(parent, "ExecutionTimeLimit", "PT0S" if plan.is_daemon else "PT12H")


def _add_triggers(parent: ElementTree.Element, plan: SchedulePlan) -> None:
    if plan.is_daemon:
        _add_text_element(ElementTree.SubElement(parent, "LogonTrigger"), "Enabled", "true")
        return
    for beats, slots in plan_triggers(plan.expand_cron()) or []:
        if slots.days is None and slots.weekdays is None and slots.months is None:
            day = ElementTree.SubElement(_add_calendar_trigger(parent, beats), "ScheduleByDay")
            _add_text_element(day, "DaysInterval", "1")
            continue
        if slots.days is not None or slots.weekdays is None:
            month = ElementTree.SubElement(_add_calendar_trigger(parent, beats), "ScheduleByMonth")
            _add_days_of_month(month, slots)
            _add_months(month, slots)
        if slots.weekdays is not None:
            _add_weekdays(_add_calendar_trigger(parent, beats), slots)


def _add_calendar_trigger(parent: ElementTree.Element, run: Repetition) -> ElementTree.Element:
    """What all triggers have: the first beat of a day, and how it is repeated."""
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
        # Half a minute more than up to the last: at an end of its own nothing is promised.
        _add_text_element(repetition, "Duration", f"PT{run.step_minutes * (run.times - 1)}M30S")
        _add_text_element(repetition, "StopAtDurationEnd", "false")
    return trigger


def _add_days_of_month(parent: ElementTree.Element, slots: CronFields) -> None:
    days = ElementTree.SubElement(parent, "DaysOfMonth")
    for day in slots.days or range(1, 32):
        _add_text_element(days, "Day", str(day))


def _add_months(parent: ElementTree.Element, slots: CronFields) -> None:
    months = ElementTree.SubElement(parent, "Months")
    for month in slots.months or range(1, 13):
        ElementTree.SubElement(months, MONTHS[month - 1])


def _add_weekdays(trigger: ElementTree.Element, slots: CronFields) -> None:
    if slots.months is None:
        week = ElementTree.SubElement(trigger, "ScheduleByWeek")
        _add_text_element(week, "WeeksInterval", "1")
    else:
        week = ElementTree.SubElement(trigger, "ScheduleByMonthDayOfWeek")
        weeks = ElementTree.SubElement(week, "Weeks")
        for number in ("1", "2", "3", "4", "Last"):
            _add_text_element(weeks, "Week", number)
    days = ElementTree.SubElement(week, "DaysOfWeek")
    for day in slots.weekdays or ():
        ElementTree.SubElement(days, DAYS[day])
    if slots.months is not None:
        _add_months(week, slots)


def _prefer_pythonw(program: str) -> str:
    """The Python that opens no console, where it stands beside the other one.

    A task of a user who is logged in runs on the screen, where each beat would show a window.
    """
    folder, name = os.path.split(program)
    other = os.path.join(folder, "pythonw.exe")
    return other if name.lower() == "python.exe" and os.path.exists(other) else program


def _count_day_rules(slots: CronFields) -> int:
    """How many triggers each time needs: two where cron means either day."""
    return 2 if slots.days is not None and slots.weekdays is not None else 1


def _split_hour_into_runs(slots: CronFields) -> list[Repetition]:
    return _split_into_runs(slots.minutes)


def _split_into_runs(minutes: Sequence[int]) -> list[Repetition]:
    """Ascending minutes as few runs of equal steps, each as long as it can be."""
    found = list[Repetition]()
    rest = list(minutes)
    while rest:
        step = rest[1] - rest[0] if len(rest) > 1 else 1
        count = 1
        while count < len(rest) and rest[count] - rest[count - 1] == step:
            count += 1
        found.append(Repetition(rest[0], step, count))
        del rest[:count]
    return found


def _add_text_element(parent: ElementTree.Element, name: str, text: str) -> None:
    ElementTree.SubElement(parent, name).text = text
