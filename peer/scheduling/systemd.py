"""A systemd user timer and its service, or one resident service; systemd.timer(5), systemd.time(7).

systemd ANDs weekdays and days of the month, cron ORs them: then there are two OnCalendar lines. A
missed beat is caught up once (Persistent). Output goes to the journal.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from peer.scheduling.cron_fields import RANGES, CronFields, format_numbers
from peer.scheduling.host import Host
from peer.scheduling.plan import (
    Installation,
    InstallStep,
    RemoveFile,
    RunCommand,
    ScheduleAdvice,
    SchedulePlan,
    WriteFile,
)
from soma_protocol.errors import UsageError

DAYS = ("Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat")
_ESCAPED = {"\\": "\\\\", '"': '\\"', "%": "%%"}


class Systemd:
    """The service manager of a user."""

    name = "systemd"

    def __init__(self, machine: Host) -> None:
        self._machine = machine
        self._folder = f"{machine.config_directory}/systemd/user"

    def find_problem(self) -> str | None:
        """See `Scheduler.trouble`."""
        done = self._run_systemctl("show", "--property=Version")
        if done[0] == 0:
            return None
        return (
            f"systemd's user manager does not answer ({done[1]}); log in to this machine itself, or"
            f" set XDG_RUNTIME_DIR=/run/user/{self._machine.user_id}"
        )

    def can_express(self, slots: tuple[CronFields, ...]) -> bool:
        """See `Scheduler.can`."""
        return bool(slots)

    def render_units(self, plan: SchedulePlan) -> dict[str, str]:
        """See `Scheduler.units`."""
        service, timer = self._paths(plan.label)
        found = {service: render_service(plan)}
        if not plan.is_daemon:
            found[timer] = render_timer(plan)
        return found

    def plan_install(self, plan: SchedulePlan) -> list[InstallStep]:
        """See `Scheduler.installing`."""
        units = self.render_units(plan)
        changed = [path for path, text in units.items() if self._machine.read_file(path) != text]
        steps = self._plan_mode_switch(plan)
        steps += [WriteFile(path, units[path]) for path in changed]
        unit = plan.label + (".service" if plan.is_daemon else ".timer")
        runs = self._has_state(unit, "enabled") and self._has_state(unit, "active")
        # Files may be as they should while the manager has not read them: a reload that failed.
        named = [path.rpartition("/")[2] for path in units]
        stale = bool(steps) or any(
            self._read_property(u, "NeedDaemonReload") == "yes" for u in named
        )
        if stale or not runs:
            steps.append(_build_systemctl_step("daemon-reload"))
            steps.append(
                _build_systemctl_step("restart", unit)
                if runs
                else _build_systemctl_step("enable", "--now", unit)
            )
        return steps

    def plan_removal(self, label: str) -> list[InstallStep]:
        """See `Scheduler.removing`."""
        there = [path for path in self._paths(label) if self._machine.read_file(path) is not None]
        if not there:
            return []
        units = [path.rpartition("/")[2] for path in there]
        # A oneshot service is not enabled, and a tick that runs now may end.
        enabled = [unit for unit in units if unit.endswith(".timer")] or units
        return [
            _build_systemctl_step("disable", "--now", *enabled, may_fail=True),
            *(RemoveFile(path) for path in there),
            _build_systemctl_step("daemon-reload", may_fail=True),
        ]

    def find_installation(self, label: str) -> Installation | None:
        """See `Scheduler.installed`."""
        there = tuple(
            path for path in self._paths(label) if self._machine.read_file(path) is not None
        )
        if not there:
            return None
        unit = label + (".timer" if len(there) == 2 else ".service")
        return Installation(
            files=there,
            running=self._has_state(unit, "active"),
            next_run=self._read_property(unit, "NextElapseUSecRealtime") or None,
        )

    def build_advice(self, plan: SchedulePlan) -> ScheduleAdvice:
        """See `Scheduler.advice`."""
        notes = []
        done = self._machine.run_tool(
            ["loginctl", "show-user", str(self._machine.user_id), "-P", "Linger"]
        )
        if done.stdout.strip() != "yes":
            notes.append(
                "the schedule runs only while you are logged in; `loginctl enable-linger` changes"
                " that"
            )
        return ScheduleAdvice(
            log=f"journalctl --user -u {plan.label}.service",
            test=plan.test_command_line,
            notes=tuple(notes),
        )

    def _paths(self, label: str) -> tuple[str, str]:
        return f"{self._folder}/{label}.service", f"{self._folder}/{label}.timer"

    def _plan_mode_switch(self, plan: SchedulePlan) -> list[InstallStep]:
        """Away with a timer where a resident is to be, and the other way round."""
        service, timer = self._paths(plan.label)
        if plan.is_daemon and self._machine.read_file(timer) is not None:
            return [
                _build_systemctl_step("disable", "--now", f"{plan.label}.timer", may_fail=True),
                RemoveFile(timer),
            ]
        if not plan.is_daemon and "[Install]" in (self._machine.read_file(service) or ""):
            return [
                _build_systemctl_step("disable", "--now", f"{plan.label}.service", may_fail=True)
            ]
        return []

    def _read_property(self, unit: str, name: str) -> str:
        code, said = self._run_systemctl("show", unit, f"--property={name}", "--value")
        return said if code == 0 else ""

    def _has_state(self, unit: str, state: str) -> bool:
        return self._run_systemctl(f"is-{state}", "--quiet", unit)[0] == 0

    def _run_systemctl(self, *arguments: str) -> tuple[int, str]:
        done = self._machine.run_tool(["systemctl", "--user", *arguments])
        return done.exit_code, done.stdout.strip() if done.exit_code == 0 else done.error_summary


def render_service(plan: SchedulePlan) -> str:
    """The service: one tick, or the resident peer."""
    lines = ["[Unit]", f"Description={_escape_value(plan.description)}", "", "[Service]"]
    if plan.is_daemon:
        lines += ["Type=exec", "Restart=on-failure", "RestartSec=30"]
    else:
        lines += ["Type=oneshot"]
    lines += ["KillMode=process"]  # the workers that it starts go on
    lines += [f"ExecStart={_format_command(plan.command)}"]
    if plan.is_daemon:
        lines += ["", "[Install]", "WantedBy=default.target"]
    return "\n".join(lines) + "\n"


def render_timer(plan: SchedulePlan) -> str:
    """The timer: its lines together are the minutes of the plan."""
    times = [
        f"OnCalendar={line}"
        for slots in plan.expand_cron()
        for line in format_calendar_events(slots, plan.zone)
    ]
    return "\n".join(
        [
            "[Unit]",
            f"Description={_escape_value(plan.description)}",
            "",
            "[Timer]",
            *times,
            "AccuracySec=1s",
            "Persistent=true",
            "",
            "[Install]",
            "WantedBy=timers.target",
            "",
        ]
    )


def format_calendar_events(slots: CronFields, zone: str = "") -> Iterator[str]:
    """The calendar expressions that together mean some slots; two where cron means either day."""
    if slots.days is not None and slots.weekdays is not None:
        yield _format_calendar_event(replace(slots, weekdays=None), zone)
        yield _format_calendar_event(replace(slots, days=None), zone)
    else:
        yield _format_calendar_event(slots, zone)


def _format_calendar_event(slots: CronFields, zone: str) -> str:
    parts = (slots.minutes, slots.hours, slots.days, slots.months)
    minute, hour, day, month = (
        "*" if numbers is None else format_numbers(numbers, *span, "..")
        for numbers, span in zip(parts, RANGES[:4], strict=True)
    )
    on = "" if slots.weekdays is None else ",".join(DAYS[n] for n in slots.weekdays) + " "
    return f"{on}*-{month}-{day} {hour}:{minute}:00" + (f" {zone}" if zone else "")


def _format_command(argv: tuple[str, ...]) -> str:
    """A command line; `$` is doubled in arguments, and the program is looked up as it stands."""
    program = argv[0]
    rest = [_quote_argument(word).replace("$", "$$") for word in argv[1:]]
    first = _quote_argument(program)
    if "$" in program:  # the path itself is never expanded, the word that the program sees is
        first = f"@{first} {first.replace('$', '$$')}"
    return " ".join([first, *rest])


def _quote_argument(argument: str) -> str:
    return f'"{_escape_value(argument, _ESCAPED)}"'


def _escape_value(text: str, escaped: dict[str, str] | None = None) -> str:
    """One line of a unit; UsageError where it cannot be one."""
    if any(ord(c) < 32 or ord(c) == 127 for c in text):
        raise UsageError(f"{text!r} has a control character, which no unit can hold; rename it")
    table = {"%": "%%"} if escaped is None else escaped
    return "".join(table.get(c, c) for c in text)


def _build_systemctl_step(*arguments: str, may_fail: bool = False) -> RunCommand:
    return RunCommand(("systemctl", "--user", *arguments), may_fail=may_fail)
