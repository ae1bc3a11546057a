"""What is to be installed, the same for every scheduler, and what installing one is made of.

Pure values. A plan holds no secret: the command finds the key in the home. Everything that is not
its own business (the peer's name, its home) goes into the command line: Task Scheduler knows no
environment, options weigh most, and the line can be typed as it stands.
"""

from __future__ import annotations

import shlex
from dataclasses import field
from typing import Protocol

from peer.scheduling.cron_fields import CronFields, find_nearest_cron, parse_cron
from peer.storage.paths import get_identity_dir_name
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import record


def build_unit_name(address: str, network: str) -> str:
    """The name of the unit of an identity."""
    return f"soma-peer-{get_identity_dir_name(address, network)}"


@record(kw_only=True)
class SchedulePlan:
    """One identity's heartbeat. `log`: where output goes; a service manager has its own.

    `trial` is one tick at once, whatever `command` is.
    """

    name: str
    address: str
    network: str
    command: tuple[str, ...]
    test_command: tuple[str, ...]
    cron: str
    zone: str
    active_hours: str
    is_daemon: bool
    folder: str
    log: str

    @property
    def label(self) -> str:
        """The name of the unit: this identity's and no other's."""
        return build_unit_name(self.address, self.network)

    @property
    def description(self) -> str:
        """What a person reads beside it."""
        return f"Heartbeat of {self.address} (soma-network)"

    @property
    def test_command_line(self) -> str:
        """Return the trial command as a shell line."""
        return shlex.join(self.test_command)

    def expand_cron(self) -> tuple[CronFields, ...]:
        """The minutes of its cron that lie in its active hours."""
        return parse_cron(self.cron, self.active_hours)

    def find_nearest_cron(self, scheduler: Scheduler) -> str:
        """The nearest expression that a scheduler can be told."""
        return find_nearest_cron(self.cron, scheduler.can_express)


@record
class WriteFile:
    """Write a file, with its folder; `encoding` as Python names it."""

    path: str
    text: str
    encoding: str = "utf-8"


@record
class RemoveFile:
    """Remove a file."""

    path: str


@record
class RunCommand:
    """Run a tool, which reads `stdin`; `may_fail`: what it undoes may not be there."""

    argv: tuple[str, ...]
    stdin: str | None = None
    may_fail: bool = False


InstallStep = WriteFile | RemoveFile | RunCommand


@record(kw_only=True)
class Installation:
    """What a scheduler says about a unit. `next_run` where it tells."""

    files: tuple[str, ...]
    running: bool = True
    next_run: str | None = None


@record(kw_only=True)
class ScheduleAdvice:
    """What a person wants to know of an installed heartbeat."""

    log: str
    test: str
    notes: tuple[str, ...] = field(default=())


class SchedulerError(SomaError):
    """A scheduler of this machine cannot be used, or failed; says what to do."""


class Scheduler(Protocol):
    """One scheduler of this machine. Nothing but `Machine` runs what the steps say."""

    name: str

    def find_problem(self) -> str | None:
        """Why it cannot be used here, with the next step; None where it can."""

    def can_express(self, slots: tuple[CronFields, ...]) -> bool:
        """Whether these times can be told to it exactly."""

    def render_units(self, plan: SchedulePlan) -> dict[str, str]:
        """The texts it is given, by path or by the name of where they go.

        UsageError for what it cannot express, with the nearest that it can.
        """

    def plan_install(self, plan: SchedulePlan) -> list[InstallStep]:
        """What is left to do until the plan is installed; nothing where it is."""

    def plan_removal(self, label: str) -> list[InstallStep]:
        """What takes a unit of ours away; nothing where there is none."""

    def find_installation(self, label: str) -> Installation | None:
        """What there is of a unit."""

    def build_advice(self, plan: SchedulePlan) -> ScheduleAdvice:
        """Where its log is and how to try it now."""


def require_local_time_zone(plan: SchedulePlan, tool: str) -> None:
    """UsageError for a time zone of its own where a scheduler knows this machine's only."""
    if plan.zone and not plan.is_daemon:
        raise UsageError(
            f"{tool} counts in this machine's time zone, not in {plan.zone}; empty schedule.zone"
            " (`peer config set schedule.zone --default`), or take a scheduler that knows zones:"
            " --with systemd, or `peer run`"
        )


def require_expressible_times(plan: SchedulePlan, scheduler: Scheduler, limitation: str) -> None:
    """UsageError where a scheduler cannot be told the times of a plan."""
    if not scheduler.can_express(plan.expand_cron()):
        raise UsageError(
            f"{limitation}, so {plan.cron} cannot be told exactly;"
            f' the nearest that can: --cron "{plan.find_nearest_cron(scheduler)}"'
        )
