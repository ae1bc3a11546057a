"""A launch agent of macOS: one property list in the user's LaunchAgents; launchd.plist(5).

launchd leaves out the month wherever a weekday is named without a day (launchd-842, core.c,
`calendarinterval_setalarm`), so weekdays in some months only are refused. Where cron means either
day, there are entries for both. A beat that was slept through is caught up once.
"""

from __future__ import annotations

import plistlib
from itertools import product
from typing import Any

from peer.scheduling.cron_fields import RANGES, CronFields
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

MAX_ENTRIES = 1_440
Entry = dict[str, int]


class Launchd:
    """The launch agents of a user who has a screen."""

    name = "launchd"

    def __init__(self, machine: Host) -> None:
        self._machine = machine
        self._domain = f"gui/{machine.user_id}"

    def find_problem(self) -> str | None:
        """See `Scheduler.trouble`."""
        if not self._machine.has_tool("launchctl"):
            return "no `launchctl` here: this is no macOS; --with systemd or --with cron"
        return None

    def can_express(self, slots: tuple[CronFields, ...]) -> bool:
        """See `Scheduler.can`."""
        if any(one.weekdays and one.months for one in slots):
            return False
        return sum(_count_entries(one) for one in slots) <= MAX_ENTRIES

    def render_units(self, plan: SchedulePlan) -> dict[str, str]:
        """See `Scheduler.units`."""
        if not plan.is_daemon:
            require_local_time_zone(plan, "launchd")
            require_expressible_times(
                plan,
                self,
                f"launchd takes weekdays in all months only, and {MAX_ENTRIES:,} entries",
            )
        return {self._path(plan.label): plistlib.dumps(build_plist(plan), sort_keys=False).decode()}

    def plan_install(self, plan: SchedulePlan) -> list[InstallStep]:
        """See `Scheduler.installing`."""
        ((path, text),) = self.render_units(plan).items()
        loaded = self._is_loaded(plan.label)
        same = self._machine.read_file(path) == text
        steps: list[InstallStep] = []
        if loaded and same:
            return steps
        if loaded:
            steps.append(
                self._build_command("bootout", f"{self._domain}/{plan.label}", may_fail=True)
            )
        if not same:
            steps.append(WriteFile(path, text))
        return [*steps, self._build_command("bootstrap", self._domain, path)]

    def plan_removal(self, label: str) -> list[InstallStep]:
        """See `Scheduler.removing`."""
        steps: list[InstallStep] = []
        if self._is_loaded(label):
            steps.append(self._build_command("bootout", f"{self._domain}/{label}", may_fail=True))
        if self._machine.read_file(self._path(label)) is not None:
            steps.append(RemoveFile(self._path(label)))
        return steps

    def find_installation(self, label: str) -> Installation | None:
        """See `Scheduler.installed`."""
        if self._machine.read_file(self._path(label)) is None:
            return None
        return Installation(files=(self._path(label),), running=self._is_loaded(label))

    def build_advice(self, plan: SchedulePlan) -> ScheduleAdvice:
        """See `Scheduler.advice`."""
        return ScheduleAdvice(log=plan.log, test=plan.test_command_line)

    def _path(self, label: str) -> str:
        return f"{self._machine.home}/Library/LaunchAgents/{label}.plist"

    def _is_loaded(self, label: str) -> bool:
        return (
            self._machine.run_tool(["launchctl", "print", f"{self._domain}/{label}"]).exit_code == 0
        )

    def _build_command(self, *arguments: str, may_fail: bool = False) -> RunCommand:
        return RunCommand(("launchctl", *arguments), may_fail=may_fail)


def build_plist(plan: SchedulePlan) -> dict[str, Any]:
    """The property list as Python values."""
    found: dict[str, Any] = {
        "Label": plan.label,
        "ProgramArguments": list(plan.command),
        "StandardOutPath": plan.log,
        "StandardErrorPath": plan.log,
        "ProcessType": "Background",
        "AbandonProcessGroup": True,  # the workers that it starts go on
    }
    if plan.is_daemon:
        return found | {"RunAtLoad": True, "KeepAlive": {"SuccessfulExit": False}}
    times = [entry for slots in plan.expand_cron() for entry in build_calendar_entries(slots)]
    return found | {"StartCalendarInterval": times}


def build_calendar_entries(slots: CronFields) -> list[Entry]:
    """The dictionaries that together mean some slots; a key that is missing means every one."""
    found = []
    for times in product(*_build_time_entries(slots)):
        time = {key: n for part in times for key, n in part.items()}
        found += [{**day, **time} for day in _build_day_entries(slots)]
    return found


def _build_time_entries(slots: CronFields) -> list[list[Entry]]:
    return [
        _build_field_entries("Hour", slots.hours, RANGES[1]),
        _build_field_entries("Minute", slots.minutes, RANGES[0]),
    ]


def _build_day_entries(slots: CronFields) -> list[Entry]:
    months = _build_field_entries("Month", slots.months, RANGES[3])
    if slots.days is None and slots.weekdays is None:
        return months
    days = [{**month, "Day": day} for month, day in product(months, slots.days or ())]
    return days + [{**month, "Weekday": n} for month, n in product(months, slots.weekdays or ())]


def _build_field_entries(
    key: str, numbers: tuple[int, ...] | None, span: tuple[int, int]
) -> list[Entry]:
    if numbers is None or len(numbers) == span[1] - span[0] + 1:
        return [{}]
    return [{key: number} for number in numbers]


def _count_entries(slots: CronFields) -> int:
    hours, minutes = _build_time_entries(slots)
    return len(hours) * len(minutes) * len(_build_day_entries(slots))
