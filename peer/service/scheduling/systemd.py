"""Schedule ticks with a systemd user timer, and run the daemon as a user service.

See systemd.timer(5) and systemd.time(7). systemd requires both the weekday and the day of the month
to match, whereas cron accepts either, so such a schedule needs two `OnCalendar` lines. A missed run
is caught up once (`Persistent`). Output goes to the journal.
"""

from __future__ import annotations

import glob
import os
import re

from peer.kernel.platform.shell import split_posix
from peer.kernel.storage.paths import make_private_file
from peer.service.scheduling.cron_fields import HOURS, MINUTES, CronFields, format_numbers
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
)
from soma_protocol.errors import UsageError

LINGER_FILE = "linger"  # In a home whose setup has turned lingering on.
DAYS = ("Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat")
_ESCAPED = {"\\": "\\\\", '"': '\\"', "%": "%%"}


class Systemd:
    """The `Scheduler` that manages a service and a timer in the user's systemd instance."""

    name = "systemd"

    def __init__(self, host: Host) -> None:
        self._host = host
        self._folder = f"{host.config_directory}/systemd/user"

    def find_problem(self) -> str | None:
        """Return why systemd cannot be used on this machine, or None if it can."""
        exit_code, output = self._run_systemctl("show", "--property=Version")
        if exit_code == 0:
            return None
        return (
            f"cannot reach the systemd user manager ({output}); log in to this machine directly, "
            f"or set XDG_RUNTIME_DIR=/run/user/{self._host.user_id}"
        )

    def render_units(self, plan: SchedulePlan) -> dict[str, str]:
        """Return the service and timer files for a plan, keyed by location."""
        service, timer = self._get_unit_paths(plan.label)
        units = {service: render_service(plan)}
        if not plan.is_daemon:
            units[timer] = render_timer(plan)
        return units

    def plan_install(self, plan: SchedulePlan) -> list[InstallStep]:
        """Return the remaining steps to install a plan with systemd; none if it is up to date."""
        units = self.render_units(plan)
        changed = [path for path, text in units.items() if self._host.read_file(path) != text]
        steps: list[InstallStep] = [WriteFile(path, units[path]) for path in changed]
        unit = plan.label + (".service" if plan.is_daemon else ".timer")
        is_running = self._has_state(unit, "enabled") and self._has_state(unit, "active")
        # After a failed reload, the files are correct but systemd has not read them.
        unit_names = [path.rpartition("/")[2] for path in units]
        needs_reload = bool(steps) or any(
            self._read_property(name, "NeedDaemonReload") == "yes" for name in unit_names
        )
        if needs_reload or not is_running:
            steps.append(_build_systemctl_step("daemon-reload"))
            steps.append(
                _build_systemctl_step("restart", unit)
                if is_running
                else _build_systemctl_step("enable", "--now", unit)
            )
        return steps

    def plan_removal(self, label: str) -> list[InstallStep]:
        """Return the steps that remove the named schedule from systemd."""
        paths = [
            path for path in self._get_unit_paths(label) if self._host.read_file(path) is not None
        ]
        if not paths:
            return []
        units = [path.rpartition("/")[2] for path in paths]
        # A oneshot service is never enabled, and a running tick is allowed to finish.
        enabled = [unit for unit in units if unit.endswith(".timer")] or units
        return [
            _build_systemctl_step("disable", "--now", *enabled, may_fail=True),
            *(RemoveFile(path) for path in paths),
            _build_systemctl_step("daemon-reload", may_fail=True),
        ]

    def find_installation(self, label: str) -> Installation | None:
        """Return the state of the named schedule in systemd, or None if it is not installed."""
        paths = tuple(
            path for path in self._get_unit_paths(label) if self._host.read_file(path) is not None
        )
        if not paths:
            return None
        unit = label + (".timer" if len(paths) == 2 else ".service")
        return Installation(
            files=paths,
            command=_parse_command(self._host.read_file(paths[0]) or ""),
            running=self._has_state(unit, "active"),
            next_run=self._read_property(unit, "NextElapseUSecRealtime") or None,
        )

    def list_labels(self) -> list[str]:
        """Return the names of this program's jobs, for any home."""
        names = glob.glob(f"{UNIT_PREFIX}*.service", root_dir=self._folder)
        return [name.removesuffix(".service") for name in names]

    def build_start_command(self, label: str) -> list[str]:
        """Return the command that starts the service named `label`."""
        return ["systemctl", "--user", "start", f"{label}.service"]

    def build_advice(self, plan: SchedulePlan) -> ScheduleAdvice:
        """Return the log location, test command and caveats for a schedule in systemd."""
        notes = []
        if not is_lingering(self._host):
            notes.append(
                "the schedule runs only while you are logged in; change that with `loginctl "
                "enable-linger`"
            )
        return ScheduleAdvice(
            log=f"journalctl --user -u {plan.label}.service",
            test=plan.test_command_line,
            notes=tuple(notes),
        )

    def _get_unit_paths(self, label: str) -> tuple[str, str]:
        return f"{self._folder}/{label}.service", f"{self._folder}/{label}.timer"

    def _read_property(self, unit: str, name: str) -> str:
        exit_code, value = self._run_systemctl("show", unit, f"--property={name}", "--value")
        return value if exit_code == 0 else ""

    def _has_state(self, unit: str, state: str) -> bool:
        return self._run_systemctl(f"is-{state}", "--quiet", unit)[0] == 0

    def _run_systemctl(self, *arguments: str) -> tuple[int, str]:
        result = self._host.run_tool(["systemctl", "--user", *arguments])
        return (
            result.exit_code,
            result.stdout.strip() if result.exit_code == 0 else result.error_summary,
        )


def is_lingering(host: Host) -> bool:
    """Return whether the user's services also run while the user is logged out."""
    result = host.run_tool(["loginctl", "show-user", str(host.user_id), "-P", "Linger"])
    return result.stdout.strip() == "yes"


def enable_lingering(host: Host, home: str) -> None:
    """Turn lingering on if the system allows that, and record the change in a home."""
    command = ["loginctl", "--no-ask-password", "enable-linger"]
    if not is_lingering(host) and host.run_tool(command).exit_code == 0:
        make_private_file(os.path.join(home, LINGER_FILE))


def restore_lingering(host: Host, home: str) -> None:
    """Undo `enable_lingering` for a home, or raise `SchedulerError`."""
    command = RunCommand(("loginctl", "--no-ask-password", "disable-linger"))
    host.apply_steps([command, RemoveFile(os.path.join(home, LINGER_FILE))])


def render_service(plan: SchedulePlan) -> str:
    """Return the text of the service unit, which runs either one tick or the daemon."""
    lines = ["[Unit]", f"Description={_escape_value(plan.description)}", "", "[Service]"]
    if plan.is_daemon:
        lines += ["Type=exec", "Restart=on-failure", "RestartSec=30"]
    else:
        lines += ["Type=oneshot"]
    lines += ["KillMode=process"]  # Workers must outlive the tick that starts them.
    lines += [f"ExecStart={_format_command(plan.command)}"]
    if plan.is_daemon:
        lines += ["", "[Install]", "WantedBy=default.target"]
    return "\n".join(lines) + "\n"


def render_timer(plan: SchedulePlan) -> str:
    """Return the text of the timer unit that starts the service at the plan's run times."""
    return "\n".join(
        [
            "[Unit]",
            f"Description={_escape_value(plan.description)}",
            "",
            "[Timer]",
            f"OnCalendar={_format_calendar_event(plan.expand_cron(), plan.zone)}",
            "AccuracySec=1s",
            "Persistent=true",
            "",
            "[Install]",
            "WantedBy=timers.target",
            "",
        ]
    )


def _format_calendar_event(fields: CronFields, zone: str) -> str:
    minute = format_numbers(fields.minutes, *MINUTES, "..")
    hour = format_numbers(fields.hours, *HOURS, "..")
    weekdays = ",".join(DAYS[weekday] for weekday in fields.weekdays or ())
    return f"{weekdays} *-*-* {hour}:{minute}:00 {zone}".strip()


def _format_command(argv: tuple[str, ...]) -> str:
    """Return an `ExecStart` value, with `$` doubled wherever systemd would expand it."""
    program = argv[0]
    arguments = [_quote_argument(argument).replace("$", "$$") for argument in argv[1:]]
    executable = _quote_argument(program)
    if "$" in program:  # systemd expands argv[0], but never the executable's path.
        executable = f"@{executable} {executable.replace('$', '$$')}"
    return " ".join([executable, *arguments])


def _parse_command(unit: str) -> tuple[str, ...]:
    """Return the arguments that `_format_command` wrote into a unit."""
    entry = re.search(r"(?m)^ExecStart=(@?)(.*)", unit)
    if entry is None:
        return ()
    return split_posix(entry[2].replace("%%", "%").replace("$$", "$"))[len(entry[1]) :]


def _quote_argument(argument: str) -> str:
    return f'"{_escape_value(argument, _ESCAPED)}"'


def _escape_value(text: str, escaped: dict[str, str] | None = None) -> str:
    """Escape text for one line of a unit file, or raise UsageError for a control character."""
    if any(ord(char) < 32 or ord(char) == 127 for char in text):
        raise UsageError(
            f"{text!r} contains a control character, which a systemd unit cannot hold; rename "
            "that path"
        )
    table = {"%": "%%"} if escaped is None else escaped
    return "".join(table.get(char, char) for char in text)


def _build_systemctl_step(*arguments: str, may_fail: bool = False) -> RunCommand:
    return RunCommand(("systemctl", "--user", *arguments), may_fail=may_fail)
