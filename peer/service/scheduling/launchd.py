"""Schedule ticks on macOS with a property list in `~/Library/LaunchAgents` (launchd.plist(5)).

launchd ignores the month if a weekday is given without a day (launchd-842, core.c,
`calendarinterval_setalarm`), so schedules that combine weekdays and months are refused. If cron
restricts both the day and the weekday, each gets its own entries. A run that was missed during
sleep is caught up once.
"""

from __future__ import annotations

import glob
import os
import plistlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import product
from typing import Any
from xml.parsers.expat import ExpatError

from peer.kernel.platform.system import LAUNCHD_JOB_VARIABLE, get_account_name
from peer.service.scheduling.cron_fields import HOURS, MINUTES, WEEKDAYS, CronFields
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

MAX_ENTRIES = 1_440
Entry = dict[str, int]


class Launchd:
    """The `Scheduler` that manages a launch agent in the user's macOS GUI session."""

    name = "launchd"

    def __init__(self, host: Host) -> None:
        self._host = host
        self._domain = f"gui/{host.user_id}"

    def find_problem(self) -> str | None:
        """Return why launchd cannot be used on this machine, or None if it can."""
        if not self._host.has_tool("launchctl"):
            return (
                "`launchctl` was not found (it needs macOS); use --scheduler systemd or "
                "--scheduler cron"
            )
        return None

    def render_units(self, plan: SchedulePlan) -> dict[str, str]:
        """Return the property list for a plan, keyed by location."""
        if not plan.is_daemon:
            require_local_time_zone(plan, "launchd")
        return {
            self._get_plist_path(plan.label): plistlib.dumps(
                build_plist(plan), sort_keys=False
            ).decode()
        }

    def plan_install(self, plan: SchedulePlan) -> list[InstallStep]:
        """Return the remaining steps to install a plan with launchd; none if it is up to date."""
        ((path, text),) = self.render_units(plan).items()
        is_loaded = self._is_loaded(plan.label)
        is_current = self._host.read_file(path) == text
        steps: list[InstallStep] = []
        if is_loaded and is_current:
            return steps
        if is_loaded:
            steps.append(
                self._build_command("bootout", f"{self._domain}/{plan.label}", may_fail=True)
            )
        if not is_current:
            steps.append(WriteFile(path, text))
        return [*steps, self._build_command("bootstrap", self._domain, path)]

    def plan_removal(self, label: str) -> list[InstallStep]:
        """Return the steps that remove the named schedule from launchd."""
        steps: list[InstallStep] = []
        if self._is_loaded(label):
            steps.append(self._build_command("bootout", f"{self._domain}/{label}", may_fail=True))
        if self._host.read_file(self._get_plist_path(label)) is not None:
            steps.append(RemoveFile(self._get_plist_path(label)))
        return steps

    def find_installation(self, label: str) -> Installation | None:
        """Return the state of the named schedule in launchd, or None if it is not installed."""
        path = self._get_plist_path(label)
        if (text := self._host.read_file(path)) is None:
            return None
        try:
            command = tuple(plistlib.loads(text.encode())["ProgramArguments"])
        except (ExpatError, ValueError, LookupError, TypeError):
            command = ()
        return Installation(files=(path,), command=command, running=self._is_loaded(label))

    def list_labels(self) -> list[str]:
        """Return the names of this program's jobs, for any home."""
        names = glob.glob(
            f"{UNIT_PREFIX}*.plist", root_dir=os.path.dirname(self._get_plist_path(""))
        )
        return [name.removesuffix(".plist") for name in names]

    def build_start_command(self, label: str) -> list[str]:
        """Return the command that starts the service named `label`."""
        return ["launchctl", "kickstart", f"{self._domain}/{label}"]

    def build_advice(self, plan: SchedulePlan) -> ScheduleAdvice:
        """Return the log location, test command and caveats for a schedule in launchd."""
        return ScheduleAdvice(log=plan.log, test=plan.test_command_line)

    @contextmanager
    def run_temporary_job(
        self, plan: SchedulePlan, command: Sequence[str], directory: str
    ) -> Iterator[None]:
        """Start a command as a job with a plan's settings, and remove the job after the block.

        Args:
            plan: The plan whose job is imitated.
            command: The command to run once.
            directory: A temporary directory for the property list.

        Raises:
            SchedulerError: launchd refused the job.
        """
        # launchd frees a label only some time after `bootout`, so each run needs its own.
        label = f"{plan.label}.{os.path.basename(directory)}"
        path = os.path.join(directory, f"{label}.plist")
        text = plistlib.dumps(_build_job(label, command, plan.log) | {"RunAtLoad": True}).decode()
        try:
            self._host.apply_steps(
                [WriteFile(path, text), self._build_command("bootstrap", self._domain, path)]
            )
            yield
        finally:
            self._host.run_tool(["launchctl", "bootout", f"{self._domain}/{label}"])

    def _get_plist_path(self, label: str) -> str:
        return f"{self._host.home}/Library/LaunchAgents/{label}.plist"

    def _is_loaded(self, label: str) -> bool:
        return self._host.run_tool(["launchctl", "print", f"{self._domain}/{label}"]).exit_code == 0

    def _build_command(self, *arguments: str, may_fail: bool = False) -> RunCommand:
        return RunCommand(("launchctl", *arguments), may_fail=may_fail)


def _build_job(label: str, command: Sequence[str], log: str) -> dict[str, Any]:
    """Return the keys that say how a job runs, but not when."""
    return {
        "Label": label,
        "ProgramArguments": list(command),
        "StandardOutPath": log,
        "StandardErrorPath": log,
        # Every other type throttles CPU and disk use, which workers and their builds would inherit.
        "ProcessType": "Interactive",
        # Without this, reading a file that a cloud drive has evicted fails with EDEADLK.
        "MaterializeDatalessFiles": True,
        # Claude Code looks up its login in the keychain by USER.
        "EnvironmentVariables": {"USER": get_account_name(), LAUNCHD_JOB_VARIABLE: "1"},
    }


def build_plist(plan: SchedulePlan) -> dict[str, Any]:
    """Return the launchd property list for a plan as a dictionary."""
    plist = _build_job(plan.label, plan.command, plan.log)
    plist["AbandonProcessGroup"] = True  # Workers must outlive the tick that starts them.
    if plan.is_daemon:
        return plist | {"RunAtLoad": True, "KeepAlive": {"SuccessfulExit": False}}
    times = build_calendar_entries(plan.expand_cron())
    return plist | {"StartCalendarInterval": times}


def build_calendar_entries(fields: CronFields) -> list[Entry]:
    """Return the `StartCalendarInterval` entries for a schedule. A missing key means "any".

    Raises:
        UsageError: The schedule needs too many entries.
    """
    entries = [
        weekday | hour | minute
        for hour, minute, weekday in product(
            _build_field_entries("Hour", fields.hours, HOURS),
            _build_field_entries("Minute", fields.minutes, MINUTES),
            _build_field_entries("Weekday", fields.weekdays, WEEKDAYS),
        )
    ]
    if len(entries) > MAX_ENTRIES:
        raise UsageError(
            f"launchd allows at most {MAX_ENTRIES:,} entries", "choose fewer times with --cron"
        )
    return entries


def _build_field_entries(
    key: str, numbers: tuple[int, ...] | None, span: tuple[int, int]
) -> list[Entry]:
    if numbers is None or len(numbers) == span[1] - span[0] + 1:
        return [{}]
    return [{key: number} for number in numbers]
