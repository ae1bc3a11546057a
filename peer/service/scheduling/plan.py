"""The scheduler-independent description of a schedule, and the interface of all schedulers.

Everything here is a pure value. A plan holds no secret, because the command finds the key in the
home. The peer's name and home are passed as options: Task Scheduler cannot set environment
variables, options take precedence over all other settings, and the user can run the same line by
hand.
"""

from __future__ import annotations

from dataclasses import field
from typing import Protocol

from peer.kernel.platform.shell import join_command
from peer.kernel.storage.paths import get_identity_dir_name
from peer.service.scheduling.cron_fields import CronFields, parse_cron
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import record

UNIT_PREFIX = "soma-peer-"
SERVICE_SUFFIX = "-run"
SERVICE_OPTION = "--service"


def build_unit_name(address: str, network: str) -> str:
    """Return the name under which schedulers know the job of a peer address in a network."""
    return f"{UNIT_PREFIX}{get_identity_dir_name(address, network)}"


@record(kw_only=True)
class SchedulePlan:
    """The scheduled job to install for one peer identity, independent of any scheduler.

    Attributes:
        name: The peer's short name.
        address: The peer's full address.
        network: The network's ID.
        command: The command that the scheduler runs.
        test_command: A command that runs one tick immediately.
        cron: The cron expression.
        zone: The schedule's time zone, or empty for the machine's.
        is_daemon: Whether this is the service's job, which only systemd and launchd can run.
        folder: The identity's directory.
        log: The output file, for schedulers that have no log of their own.
    """

    name: str
    address: str
    network: str
    command: tuple[str, ...]
    test_command: tuple[str, ...]
    cron: str
    zone: str
    is_daemon: bool
    folder: str
    log: str

    @property
    def label(self) -> str:
        """The name of the scheduled job, which is unique to this identity."""
        return build_unit_name(self.address, self.network) + (
            SERVICE_SUFFIX if self.is_daemon else ""
        )

    @property
    def description(self) -> str:
        """The human-readable description that the scheduler displays for the job."""
        return f"{'Service' if self.is_daemon else 'Heartbeat'} of {self.address} (soma-network)"

    @property
    def test_command_line(self) -> str:
        """The command that runs one tick immediately, quoted for a shell."""
        return join_command(self.test_command)

    def expand_cron(self) -> CronFields:
        """Return the run times of the cron expression."""
        return parse_cron(self.cron)


@record
class WriteFile:
    """An installation step that writes a text file, creating its directory if necessary."""

    path: str
    text: str
    encoding: str = "utf-8"


@record
class RemoveFile:
    """An installation step that deletes a file if it exists."""

    path: str


@record
class RunCommand:
    """An installation step that runs a scheduler tool.

    Attributes:
        argv: The command.
        stdin: The text to pass on standard input, if any.
        may_fail: Whether to ignore a failure, because the step undoes something that may not exist.
    """

    argv: tuple[str, ...]
    stdin: str | None = None
    may_fail: bool = False


InstallStep = WriteFile | RemoveFile | RunCommand


@record(kw_only=True)
class Installation:
    """The state of an installed job, as its scheduler reports it.

    Attributes:
        files: The files or other locations that define the job.
        command: The installed command line, or empty if it cannot be parsed.
        running: Whether the job is loaded and active.
        next_run: The next run time in the scheduler's own format, if it reports one.
    """

    files: tuple[str, ...]
    command: tuple[str, ...] = ()
    running: bool = True
    next_run: str | None = None


@record(kw_only=True)
class ScheduleAdvice:
    """Hints to show to the user about an installed schedule.

    Attributes:
        log: The log file, or a command that shows the log.
        test: A shell command that runs one tick immediately.
        notes: Caveats, such as the need to stay logged in.
    """

    log: str
    test: str
    notes: tuple[str, ...] = field(default=())


class SchedulerError(SomaError):
    """A system scheduler is unavailable or failed. The message suggests a fix."""


class Scheduler(Protocol):
    """A system scheduler such as cron. It only plans steps; `Host.apply_steps` executes them."""

    name: str

    def find_problem(self) -> str | None:
        """Return why this scheduler cannot be used on this machine and how to fix it, or None."""

    def render_units(self, plan: SchedulePlan) -> dict[str, str]:
        """Return the configuration texts that this scheduler needs for a plan, keyed by location.

        Raises:
            UsageError: The scheduler cannot represent the plan. The message names an alternative.
        """

    def plan_install(self, plan: SchedulePlan) -> list[InstallStep]:
        """Return the remaining steps to install a plan; none if it is already up to date."""

    def plan_removal(self, label: str) -> list[InstallStep]:
        """Return the steps that remove the job named `label`; none if it is not installed."""

    def find_installation(self, label: str) -> Installation | None:
        """Return the state of the job named `label`, or None if it is not installed."""

    def list_labels(self) -> list[str]:
        """Return the names of this program's jobs, for any home."""

    def build_start_command(self, label: str) -> list[str]:
        """Return the command that starts a service, or nothing if the scheduler has none."""

    def build_advice(self, plan: SchedulePlan) -> ScheduleAdvice:
        """Return the log location, test command and caveats for an installed plan."""


def require_local_time_zone(plan: SchedulePlan, tool: str) -> None:
    """Raise UsageError if a plan sets a time zone, which the scheduler `tool` does not support."""
    if plan.zone:
        raise UsageError(
            f"{tool} supports only this machine's time zone, not {plan.zone}; run `peer config "
            "set schedule.zone --default`, or use --scheduler systemd or `peer run`"
        )
