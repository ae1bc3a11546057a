"""Which scheduler this machine has, and what installing, showing and removing means across them.

Rules: an identity is installed with one scheduler; the others' units of ours go first, or it would
beat twice. What is installed is judged by what the schedulers say now, never by a note of ours.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from dataclasses import replace

from peer.core.settings import ScheduleSettings
from peer.core.version import PEER_COMMAND
from peer.scheduling import log
from peer.scheduling.crontab import Crontab
from peer.scheduling.host import Host
from peer.scheduling.launchd import Launchd
from peer.scheduling.plan import Installation, InstallStep, SchedulePlan, Scheduler, SchedulerError
from peer.scheduling.systemd import Systemd
from peer.scheduling.windows import TaskScheduler
from peer.storage.paths import Identity
from soma_protocol.errors import UsageError

_PLATFORM_SCHEDULERS = {"darwin": ("launchd", "cron"), "win32": ("windows",)}


def get_scheduler(name: str, machine: Host, folder: str) -> Scheduler:
    """The adapter of a name, for the identity of a directory."""
    found: dict[str, Scheduler] = {
        "systemd": Systemd(machine),
        "cron": Crontab(machine),
        "launchd": Launchd(machine),
        "windows": TaskScheduler(machine, folder),
    }
    return found[name]


def list_platform_schedulers(
    machine: Host, folder: str, platform: str = sys.platform
) -> list[Scheduler]:
    """The schedulers of a platform, the best first."""
    names = _PLATFORM_SCHEDULERS.get(platform, ("systemd", "cron"))
    return [get_scheduler(name, machine, folder) for name in names]


def select_scheduler(candidates: Sequence[Scheduler]) -> tuple[Scheduler, list[str]]:
    """The first that can be used, and why those before it cannot; SchedulerError where none can."""
    troubles: list[str] = []
    for candidate in candidates:
        trouble = candidate.find_problem()
        if trouble is None:
            return candidate, troubles
        troubles.append(trouble)
    raise SchedulerError(f"no scheduler can be used: {'; '.join(troubles)}")


def find_installations(
    candidates: Sequence[Scheduler], label: str
) -> list[tuple[Scheduler, Installation]]:
    """Where a unit is installed now; a scheduler that cannot be asked has none."""
    found = []
    for candidate in candidates:
        try:
            state = candidate.find_installation(label)
        except SchedulerError:
            continue
        if state is not None:
            found.append((candidate, state))
    return found


def plan_install_steps(
    plan: SchedulePlan, chosen: Scheduler, candidates: Sequence[Scheduler]
) -> list[InstallStep]:
    """All that is left to do until a plan is installed with one scheduler and with no other."""
    steps = chosen.plan_install(plan)
    others = [
        one for one, _ in find_installations(candidates, plan.label) if one.name != chosen.name
    ]
    return [step for other in others for step in other.plan_removal(plan.label)] + steps


def is_installed(plan: SchedulePlan, chosen: Scheduler) -> bool:
    """Whether nothing is left to do; a plan that the scheduler refuses is not installed."""
    try:
        return not chosen.plan_install(plan)
    except UsageError:
        return False


def plan_removal_steps(label: str, candidates: Sequence[Scheduler]) -> list[InstallStep]:
    """All that takes away what is installed of a unit; nothing where nothing is."""
    return [
        step for one, _ in find_installations(candidates, label) for step in one.plan_removal(label)
    ]


def build_plan(
    folder: str,
    identity: Identity,
    schedule: ScheduleSettings,
    *,
    home: str,
    is_daemon: bool = False,
) -> SchedulePlan:
    """What to install for an identity; its shared folder is named, as its name may come twice."""
    who = ("--home", os.path.abspath(home), "--as", identity.name, "--network", identity.share)
    words = ("run",) if is_daemon else ("tick", "--spread")
    return SchedulePlan(
        name=identity.name,
        address=identity.address,
        network=identity.network,
        command=(*PEER_COMMAND, *words, *who),
        test_command=(*PEER_COMMAND, "tick", *who),
        cron=schedule.cron,
        zone=schedule.zone,
        active_hours=schedule.active_hours,
        is_daemon=is_daemon,
        folder=folder,
        log=os.path.join(folder, log.LOG_FILE_NAME),
    )


def override_cron(schedule: ScheduleSettings, cron: str | None) -> ScheduleSettings:
    """The same settings with another cron expression, where one was typed."""
    return schedule if cron is None else replace(schedule, cron=cron)
