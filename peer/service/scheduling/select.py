"""Choose a system scheduler, and plan installation and removal across all schedulers.

An identity is installed with only one scheduler, or it would tick twice; its jobs in other
schedulers are removed first. The schedulers are always asked for the current state, which is never
cached.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence

from peer.kernel.base import lock
from peer.kernel.base.agent_config import find_host_folder
from peer.kernel.base.config.settings import ScheduleSettings
from peer.kernel.base.version import PEER_COMMAND
from peer.kernel.storage.paths import Identity, read_identity
from peer.service.scheduling import log
from peer.service.scheduling.crontab import Crontab
from peer.service.scheduling.host import Host
from peer.service.scheduling.plan import (
    SERVICE_OPTION,
    Installation,
    InstallStep,
    SchedulePlan,
    Scheduler,
    SchedulerError,
    build_unit_name,
)
from peer.service.scheduling.systemd import Systemd
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

_PLATFORM_SCHEDULERS = {"darwin": ("launchd", "cron"), "win32": ("windows",)}


def get_scheduler(name: str, host: Host, folder: str) -> Scheduler:
    """Return the adapter for a system scheduler.

    Args:
        name: `systemd`, `cron`, `launchd` or `windows`.
        host: The account in which the scheduler's tools run.
        folder: The identity's directory, in which the Windows task file is stored.
    """
    # These two import XML libraries, which would slow down `peer status` on other systems.
    if name == "launchd":
        from peer.service.scheduling.launchd import Launchd

        return Launchd(host)
    if name == "windows":
        from peer.service.scheduling.windows import TaskScheduler

        return TaskScheduler(host, folder)
    schedulers: dict[str, Scheduler] = {"systemd": Systemd(host), "cron": Crontab(host)}
    return schedulers[name]


def list_platform_schedulers(
    host: Host, folder: str, platform: str = sys.platform
) -> list[Scheduler]:
    """Return the schedulers that are usual on an operating system, in order of preference.

    Args:
        host: The account in which the schedulers' tools run.
        folder: The identity's directory.
        platform: A value of `sys.platform`.
    """
    names = _PLATFORM_SCHEDULERS.get(platform, ("systemd", "cron"))
    return [get_scheduler(name, host, folder) for name in names]


def select_scheduler(candidates: Sequence[Scheduler]) -> tuple[Scheduler, list[str]]:
    """Return the first usable scheduler, and the reasons why the earlier ones were skipped.

    Raises:
        SchedulerError: No candidate is usable.
    """
    problems: list[str] = []
    for candidate in candidates:
        problem = candidate.find_problem()
        if problem is None:
            return candidate, problems
        problems.append(problem)
    raise SchedulerError(f"no scheduler is available: {'; '.join(problems)}")


def find_installations(
    candidates: Sequence[Scheduler], label: str
) -> list[tuple[Scheduler, Installation]]:
    """Return each scheduler that has the job named `label`, with the job's state.

    Schedulers that cannot be queried are skipped.
    """
    installations = []
    for candidate in candidates:
        try:
            state = candidate.find_installation(label)
        except SchedulerError:
            continue
        if state is not None:
            installations.append((candidate, state))
    return installations


def plan_install_steps(
    plan: SchedulePlan, chosen: Scheduler, candidates: Sequence[Scheduler]
) -> list[InstallStep]:
    """Return the steps that install a plan with one scheduler and remove it from all others.

    Args:
        plan: The plan to install.
        chosen: The scheduler to install it with.
        candidates: All schedulers in which an earlier installation may exist.
    """
    steps = chosen.plan_install(plan)
    others = [
        scheduler
        for scheduler, _ in find_installations(candidates, plan.label)
        if scheduler.name != chosen.name
    ]
    return [step for other in others for step in other.plan_removal(plan.label)] + steps


def is_installed(plan: SchedulePlan, chosen: Scheduler) -> bool:
    """Return whether a scheduler has an up-to-date job for a plan; False if it rejects the plan."""
    try:
        return not chosen.plan_install(plan)
    except UsageError:
        return False


def plan_removal_steps(label: str, candidates: Sequence[Scheduler]) -> list[InstallStep]:
    """Return the steps that remove the job named `label` from every scheduler that has it."""
    return [
        step
        for scheduler, _ in find_installations(candidates, label)
        for step in scheduler.plan_removal(label)
    ]


def build_plan(
    folder: str,
    identity: Identity,
    schedule: ScheduleSettings,
    *,
    home: str,
    is_daemon: bool = False,
) -> SchedulePlan:
    """Build the scheduled job for a peer identity.

    The command names the shared folder, because one home can use the same name in several networks.

    Args:
        folder: The identity's directory.
        identity: The identity.
        schedule: Its schedule settings.
        home: The home directory that contains the identity.
        is_daemon: Whether to build the service's job instead of the tick's.
    """
    identity_options = (
        "--home",
        os.path.abspath(home),
        "--as",
        identity.name,
        "--network",
        identity.share,
    )
    subcommand = ("run", SERVICE_OPTION) if is_daemon else ("tick", "--spread")
    return SchedulePlan(
        name=identity.name,
        address=identity.address,
        network=identity.network,
        command=(*PEER_COMMAND, *subcommand, *identity_options),
        test_command=(*PEER_COMMAND, "tick", *identity_options),
        cron=schedule.cron,
        zone=schedule.zone,
        is_daemon=is_daemon,
        folder=folder,
        log=os.path.join(folder, log.LOG_FILE_NAME),
    )


def override_cron(schedule: ScheduleSettings, cron: str | None) -> ScheduleSettings:
    """Return the schedule settings with another cron expression, unless `cron` is None."""
    return schedule if cron is None else replace(schedule, cron=cron)


def find_tick_runner(folder: str, identity: Identity) -> str | None:
    """Return "run" if the peer's daemon is running, else its scheduler's name, else None.

    For an agent, the result is that of its host.
    """
    if host_folder := find_host_folder(folder):
        return find_tick_runner(host_folder, read_identity(host_folder))
    return (
        "run"
        if lock.is_held(folder, lock.DAEMON_LOCK)
        else find_installed_scheduler(folder, identity)
    )


def find_installed_scheduler(folder: str, identity: Identity) -> str | None:
    """Return the name of the scheduler that has a job for this peer, or None."""
    candidates = list_platform_schedulers(Host(os.environ), folder)
    installations = find_installations(
        candidates, build_unit_name(identity.address, identity.network)
    )
    return installations[0][0].name if installations else None
