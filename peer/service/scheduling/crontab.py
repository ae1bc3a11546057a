"""Schedule ticks with a marked block in the user's crontab, leaving all other lines unchanged.

As crontab(5) requires, the command is a line of sh in which percent signs are escaped. No variable
is set, because it would affect the user's other entries. Cron does not catch up on missed runs.
"""

from __future__ import annotations

import os
import re
from typing import NamedTuple

from peer.kernel.platform.processes import is_process_running
from peer.kernel.platform.shell import join_posix, quote_posix, split_posix
from peer.service.scheduling.cron_fields import format_cron_fields
from peer.service.scheduling.host import Host
from peer.service.scheduling.plan import (
    UNIT_PREFIX,
    Installation,
    InstallStep,
    RunCommand,
    ScheduleAdvice,
    SchedulePlan,
    SchedulerError,
    require_local_time_zone,
)
from soma_protocol.errors import UsageError

MAX_COMMAND_BYTES = 990  # Debian's cron truncates commands at 1,000 bytes.
CRONTAB_LOCATION = "crontab"
# The PID files of the cron daemons of Debian, Red Hat and macOS.
PID_FILES = ("/run/crond.pid", "/var/run/crond.pid", "/run/cron.pid", "/var/run/cron.pid")


def is_cron_running() -> bool:
    """Return whether a cron daemon has a PID file in a usual place, and has not exited since."""
    for path in filter(os.path.exists, PID_FILES):
        try:
            with open(path, "rb") as file:
                pid = int(file.read())
        except (OSError, ValueError):
            return True
        # A system that hides other users' processes also hides the first one.
        if is_process_running(pid) or not is_process_running(1):
            return True
    return False


class _CrontabSections(NamedTuple):
    before: str
    block: str
    after: str


class Crontab:
    """The `Scheduler` that manages a block of lines in the user's crontab."""

    name = "cron"

    def __init__(self, host: Host) -> None:
        self._host = host

    def find_problem(self) -> str | None:
        """Return why cron cannot be used on this machine, or None if it can."""
        if not self._host.has_tool("crontab"):
            return "`crontab` is not installed; install cron, or keep `peer run` running"
        try:
            self._read()
        except SchedulerError as error:
            return str(error)
        return None

    def render_units(self, plan: SchedulePlan) -> dict[str, str]:
        """Return the crontab lines for a plan, keyed by location."""
        return {CRONTAB_LOCATION: render_block(plan)}

    def plan_install(self, plan: SchedulePlan) -> list[InstallStep]:
        """Return the remaining steps to install a plan with cron; none if it is up to date."""
        new_block = render_block(plan)
        text = self._read()
        before, old_block, after = split_crontab(text, plan.label)
        if old_block == new_block:
            return []
        if not old_block and before and not before.endswith("\n"):
            before += "\n"
        return [_build_write_step(before + new_block + after)]

    def plan_removal(self, label: str) -> list[InstallStep]:
        """Return the steps that remove the named schedule from cron."""
        before, block, after = split_crontab(self._read(), label)
        return [_build_write_step(before + after)] if block else []

    def find_installation(self, label: str) -> Installation | None:
        """Return the state of the named schedule in cron, or None if it is not installed."""
        block = split_crontab(self._read(), label).block
        if not block:
            return None
        entry = re.search(r"(?m)^(?:@reboot |[*\d](?:\S* +){5})(.*)", block)
        command = split_posix(entry[1].replace("\\%", "%")) if entry else ()
        return Installation(files=(CRONTAB_LOCATION,), command=command)

    def list_labels(self) -> list[str]:
        """Return the names of this program's jobs, for any home."""
        return re.findall(rf"(?m)^# ({UNIT_PREFIX}\S+): begin", self._read())

    def build_start_command(self, label: str) -> list[str]:
        """Return nothing, because cron starts a service only after a reboot."""
        return []

    def build_advice(self, plan: SchedulePlan) -> ScheduleAdvice:
        """Return the log location, test command and caveats for a schedule in cron."""
        notes = []
        # With hourly runs, a missed one hardly matters.
        if len(plan.expand_cron().hours) < 24:
            notes += ["cron runs ticks only while this machine is on, and skips missed ones"]
        if not is_cron_running():
            notes.append(
                "the cron daemon does not seem to be running; start it with `service cron start`"
            )
        return ScheduleAdvice(log=plan.log, test=plan.test_command_line, notes=tuple(notes))

    def _read(self) -> str:
        """Return the crontab. It counts as empty only if cron itself reports that there is none."""
        result = self._host.run_tool(["crontab", "-l"])
        if result.exit_code == 0:
            return result.stdout
        if "no crontab for" in result.stderr or "No such file" in result.stderr:
            return ""
        raise SchedulerError(
            f"cannot read the crontab ({result.error_summary}); ask your administrator, or keep "
            "`peer run` running"
        )


def render_block(plan: SchedulePlan) -> str:
    """Return the crontab lines for a plan, enclosed in marker comments.

    Raises:
        UsageError: Cron cannot run the plan, for example in another time zone.
    """
    require_local_time_zone(plan, "cron")
    begin, end = _build_markers(plan.label)
    command = _format_command(plan)
    times = "@reboot" if plan.is_daemon else " ".join(format_cron_fields(plan.expand_cron()))
    return "\n".join([begin, f"{times} {command}", end, ""])


def split_crontab(text: str, label: str) -> _CrontabSections:
    """Split a crontab into the text before, inside and after the marked block for `label`.

    Raises:
        SchedulerError: A marker is missing, repeated or out of order.
    """
    begin, end = _build_markers(label)
    lines = text.splitlines(keepends=True)
    stripped = [line.rstrip("\n") for line in lines]
    if begin not in stripped and end not in stripped:
        return _CrontabSections(text, "", "")
    if (
        stripped.count(begin) != 1
        or stripped.count(end) != 1
        or stripped.index(begin) > stripped.index(end)
    ):
        raise SchedulerError(
            f"the crontab must have exactly one `{begin}` followed by one `{end}`; fix it with "
            "`crontab -e`"
        )
    first = stripped.index(begin)
    last = stripped.index(end) + 1
    return _CrontabSections(
        "".join(lines[:first]), "".join(lines[first:last]), "".join(lines[last:])
    )


def _build_markers(label: str) -> tuple[str, str]:
    return f"# {label}: begin, made by `peer config schedule install`", f"# {label}: end"


def _format_command(plan: SchedulePlan) -> str:
    line = f"{join_posix(plan.command)} >>{quote_posix(plan.log)} 2>&1"
    if any(ord(char) < 32 or ord(char) == 127 for char in line):
        raise UsageError(
            f"{line!r} contains a control character, which a crontab cannot hold; rename that path"
        )
    line = line.replace("%", "\\%")
    if len(line.encode("utf-8", "surrogateescape")) > MAX_COMMAND_BYTES:
        raise UsageError(
            "the command is too long for cron; move the home to a shorter path, or use --scheduler "
            "systemd"
        )
    return line


def _build_write_step(text: str) -> RunCommand:
    return RunCommand(("crontab", "-"), stdin=text)
