"""Lines of ours in the crontab of the user, between two remarks; everything else stays as it is.

crontab(5): a percent sign is escaped; the command is a line of sh. Nothing is put before other
people's lines, where a variable would change what they do. cron catches nothing up.
"""

from __future__ import annotations

import os
import shlex
from typing import NamedTuple

from peer.scheduling.cron_fields import CronFields, format_cron_fields
from peer.scheduling.host import Host
from peer.scheduling.plan import (
    Installation,
    InstallStep,
    RunCommand,
    ScheduleAdvice,
    SchedulePlan,
    SchedulerError,
    require_local_time_zone,
)
from soma_protocol.errors import UsageError

MAX_COMMAND_BYTES = 990  # Debian's cron cuts commands at 1,000
CRONTAB_LOCATION = "crontab"
# What the cron daemons of Debian, Red Hat and macOS write while they run.
PID_FILES = ("/run/crond.pid", "/var/run/crond.pid", "/run/cron.pid", "/var/run/cron.pid")


class _CrontabSections(NamedTuple):
    before: str
    block: str
    after: str


class Crontab:
    """The crontab of the user."""

    name = "cron"

    def __init__(self, machine: Host) -> None:
        self._machine = machine

    def find_problem(self) -> str | None:
        """See `Scheduler.trouble`."""
        if not self._machine.has_tool("crontab"):
            return "no `crontab` is installed here; install cron, or let `peer run` stay"
        try:
            self._read()
        except SchedulerError as error:
            return str(error)
        return None

    def can_express(self, slots: tuple[CronFields, ...]) -> bool:
        """See `Scheduler.can`."""
        return bool(slots)

    def render_units(self, plan: SchedulePlan) -> dict[str, str]:
        """See `Scheduler.units`."""
        return {CRONTAB_LOCATION: render_block(plan)}

    def plan_install(self, plan: SchedulePlan) -> list[InstallStep]:
        """See `Scheduler.installing`."""
        new = render_block(plan)
        text = self._read()
        before, mine, after = split_crontab(text, plan.label)
        if mine == new:
            return []
        if not mine and before and not before.endswith("\n"):
            before += "\n"
        return [_build_write_step(before + new + after)]

    def plan_removal(self, label: str) -> list[InstallStep]:
        """See `Scheduler.removing`."""
        before, mine, after = split_crontab(self._read(), label)
        return [_build_write_step(before + after)] if mine else []

    def find_installation(self, label: str) -> Installation | None:
        """See `Scheduler.installed`."""
        return (
            Installation(files=(CRONTAB_LOCATION,))
            if split_crontab(self._read(), label).block
            else None
        )

    def build_advice(self, plan: SchedulePlan) -> ScheduleAdvice:
        """See `Scheduler.advice`."""
        notes = []
        if any(len(one.hours) < 24 for one in plan.expand_cron()):  # else the next one is near
            notes += [
                "cron ticks only while this machine is on, and makes up for nothing it missed"
            ]
        if not any(map(os.path.exists, PID_FILES)):
            notes.append("no cron daemon seems to run; nothing syncs until `service cron start`")
        return ScheduleAdvice(log=plan.log, test=plan.test_command_line, notes=tuple(notes))

    def _read(self) -> str:
        """The crontab as it is. Only cron's own word says that there is none."""
        done = self._machine.run_tool(["crontab", "-l"])
        if done.exit_code == 0:
            return done.stdout
        if "no crontab for" in done.stderr or "No such file" in done.stderr:
            return ""
        raise SchedulerError(
            f"the crontab cannot be read ({done.error_summary}); ask who runs this machine, or let"
            " `peer run` stay"
        )


def render_block(plan: SchedulePlan) -> str:
    """Our lines with the remarks around them."""
    if plan.is_daemon:
        raise UsageError(
            "cron starts nothing that has to stay; leave --resident out, or take --with systemd"
        )
    require_local_time_zone(plan, "cron")
    begin, end = _build_markers(plan.label)
    command = _format_command(plan)
    lines = [f"{' '.join(format_cron_fields(slots))} {command}" for slots in plan.expand_cron()]
    return "\n".join([begin, *lines, end, ""])


def split_crontab(text: str, label: str) -> _CrontabSections:
    """A crontab before, in and after our lines; SchedulerError where a remark is missing."""
    begin, end = _build_markers(label)
    lines = text.splitlines(keepends=True)
    bare = [line.rstrip("\n") for line in lines]
    if begin not in bare and end not in bare:
        return _CrontabSections(text, "", "")
    if bare.count(begin) != 1 or bare.count(end) != 1 or bare.index(begin) > bare.index(end):
        raise SchedulerError(
            f"the crontab has not one `{begin}` before one `{end}`; mend it with `crontab -e`"
        )
    first = bare.index(begin)
    last = bare.index(end) + 1
    return _CrontabSections(
        "".join(lines[:first]), "".join(lines[first:last]), "".join(lines[last:])
    )


def _build_markers(label: str) -> tuple[str, str]:
    return f"# {label}: begin, made by `peer schedule install`", f"# {label}: end"


def _format_command(plan: SchedulePlan) -> str:
    line = f"{shlex.join(plan.command)} >>{shlex.quote(plan.log)} 2>&1"
    if any(ord(c) < 32 or ord(c) == 127 for c in line):
        raise UsageError(f"{line!r} has a control character, which no crontab can hold; rename it")
    line = line.replace("%", "\\%")
    if len(line.encode("utf-8", "surrogateescape")) > MAX_COMMAND_BYTES:
        raise UsageError(
            "the command is longer than cron takes; give the home a shorter path, or --with systemd"
        )
    return line


def _build_write_step(text: str) -> RunCommand:
    return RunCommand(("crontab", "-"), stdin=text)
