"""Install, inspect and remove the scheduled job that runs a peer's ticks, and its service.

An installation builds a plan from the peer's settings, selects a scheduler and applies the steps
that are still missing, so it is idempotent. The summaries returned here are the `--json` output of
`peer config schedule`.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing
from typing import Any, NamedTuple

from peer.kernel.base.config import settings, settings_editor
from peer.kernel.base.lock import wait_for_lock
from peer.kernel.base.validation import parse_duration_ms
from peer.kernel.storage import open_home_in
from peer.kernel.storage.paths import Identity, is_same_path, make_private_file
from peer.service.scheduling import select, service
from peer.service.scheduling.access_check import find_access_problem
from peer.service.scheduling.host import Host
from peer.service.scheduling.launchd import Launchd
from peer.service.scheduling.plan import (
    SERVICE_SUFFIX,
    UNIT_PREFIX,
    InstallStep,
    SchedulePlan,
    Scheduler,
    SchedulerError,
)
from peer.service.scheduling.select import find_installed_scheduler
from peer.trust.governance.squads import load_own_squads
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

DEFAULT_INTERVAL = "5m"  # Short enough that collaborating peers do not wait long.
_MINUTE_MS = 60_000


def inspect_schedule(home: str, folder: str, identity: Identity) -> dict[str, Any]:
    """Return a JSON summary of a peer's installed job and whether it matches the settings.

    Args:
        home: The home that contains the peer.
        folder: The peer's directory.
        identity: The peer.
    """
    tick_plan, candidates, _ = _build_plan(home, folder, identity, None, daemon=False)
    installations = select.find_installations(candidates, tick_plan.label)
    summary = {"peer": tick_plan.name, "label": tick_plan.label, "installed": bool(installations)}
    if not installations:
        return summary
    scheduler, state = installations[0]
    # A job that names a former location of the shared folder still works.
    plans = (
        _build_plan(home, folder, replace(identity, share=share), None, daemon=False)[0]
        for share in (identity.share, *identity.former_shares)
    )
    return {
        **summary,
        **_plan_to_json(tick_plan, scheduler, service.is_service_enabled(folder)),
        "files": list(state.files),
        "running": state.running,
        "next_run": state.next_run,
        "current": any(select.is_installed(plan, scheduler) for plan in plans),
    }


def install_schedule(
    home: str,
    folder: str,
    identity: Identity,
    cron: str | None,
    scheduler: str | None = None,
    *,
    daemon: bool | None = None,
    on_fallback: Callable[[str, str], None] | None = None,
) -> dict[str, Any]:
    """Install a job in the system's scheduler that runs a peer's ticks.

    Args:
        home: The home that contains the peer.
        folder: The peer's directory.
        identity: The peer.
        cron: A cron expression that replaces the setting `schedule.cron`, or None.
        scheduler: The scheduler's name, or None for the first one that works.
        daemon: Whether the peer also gets a service, or None to leave that unchanged.
        on_fallback: Called with the chosen scheduler's name and the problem of each skipped one.

    Returns:
        A JSON summary of the job. With launchd, `access_problem` says
        why a test job could not read the shared folder, or is None. The job is installed either
        way, so that it starts to work once access is granted.

    Raises:
        SchedulerError: No usable scheduler was found, or a step failed.
    """
    schedule = select.override_cron(settings.load_settings(folder, os.environ).schedule, cron)
    schedule.build_timetable(identity.address)  # Validate before changing anything.
    is_switched = daemon is False and service.is_service_on_demand(folder)
    daemon = service.is_service_enabled(folder) if daemon is None else daemon
    service_plan, _, _ = _build_plan(home, folder, identity, cron, daemon=True)
    is_switched |= daemon != service.is_service_enabled(folder)
    with _lock_schedule(folder):
        plan, candidates, host = _build_plan(home, folder, identity, cron, daemon=False)
        selected, problems = _select_scheduler(scheduler, candidates, host, folder)
        steps = select.plan_install_steps(plan, selected, candidates)
        make_private_file(plan.log)  # The scheduler would create it readable by everyone.
        host.apply_steps(steps)
        _save_schedule_settings(folder, cron)
        if daemon:
            steps += _install_service(service_plan, selected, candidates)
        elif is_switched:
            steps += _remove_service(folder, service_plan.label, candidates)
    # Report skipped schedulers last, so that an installation error takes precedence.
    if on_fallback is not None:
        for problem in problems:
            on_fallback(selected.name, problem)
    summary = _plan_to_json(plan, selected, daemon) | {"changed": bool(steps) or is_switched}
    if isinstance(selected, Launchd):
        summary["access_problem"] = find_access_problem(selected, plan)
    return summary


def allow_service(home: str, folder: str, identity: Identity) -> None:
    """Let the scheduled peer in `folder` start its service on demand, or once it has a squad."""
    plan, _, _ = _build_plan(home, folder, identity, None, daemon=True)
    service.allow_service_on_demand(folder, list(plan.command))


def install_squad_service(home: str, folder: str, identity: Identity) -> None:
    """Make the on-demand service of a squad member permanent, since work can come at any time.

    The service joins the tick's job in its scheduler. Without that job nothing changes.

    Args:
        home: The home that contains the peer.
        folder: The peer's directory.
        identity: The peer.

    Raises:
        SomaError: The home or the scheduler cannot be used.
    """
    if not service.is_service_on_demand(folder):
        return
    with closing(open_home_in(folder)) as database:
        if not load_own_squads(database, identity):
            return
    plan, candidates, _ = _build_plan(home, folder, identity, None, daemon=True)
    tick_label = plan.label.removesuffix(SERVICE_SUFFIX)
    with _lock_schedule(folder):
        if installations := select.find_installations(candidates, tick_label):
            _install_service(plan, installations[0][0], candidates)


def _can_start_service(scheduler: Scheduler, plan: SchedulePlan) -> bool:
    """Return whether a scheduler can start a service, at least after a reboot."""
    return scheduler.name == "cron" or bool(scheduler.build_start_command(plan.label))


def _install_service(
    plan: SchedulePlan, selected: Scheduler, candidates: list[Scheduler]
) -> list[InstallStep]:
    """Enable and start a service, and return the steps in the schedulers."""
    manager_command = selected.build_start_command(plan.label)
    service.enable_service(plan.folder, list(plan.command), manager_command)
    if _can_start_service(selected, plan):
        steps = select.plan_install_steps(plan, selected, candidates)
    else:
        steps = select.plan_removal_steps(plan.label, candidates)
    Host(os.environ).apply_steps(steps)
    service.revive_service(plan.folder)
    return steps


def _remove_service(folder: str, label: str, candidates: list[Scheduler]) -> list[InstallStep]:
    steps = select.plan_removal_steps(label, candidates)
    service.disable_service(folder)
    Host(os.environ).apply_steps(steps)
    return steps


def start_unscheduled_service(home: str, folder: str, identity: Identity) -> None:
    """Start a peer's service on a machine without a scheduler, where nothing restarts it.

    Args:
        home: The home that contains the peer.
        folder: The peer's directory.
        identity: The peer.
    """
    _save_schedule_settings(folder, _find_default_cron(folder))
    plan, _, _ = _build_plan(home, folder, identity, None, daemon=True)
    service.enable_service(folder, list(plan.command), [])
    service.revive_service(folder)


def find_scheduler_name() -> str | None:
    """Return the name of the scheduler that a new job would use, or None if none works."""
    candidates = select.list_platform_schedulers(Host(os.environ), "")
    return next((entry.name for entry in candidates if entry.find_problem() is None), None)


class InstalledJob(NamedTuple):
    """A tick or service in a scheduler. The peer's directory, `folder`, may no longer exist."""

    scheduler: Scheduler
    label: str
    command: tuple[str, ...]
    folder: str

    def remove(self) -> None:
        """Remove the job from its scheduler, or raise `SchedulerError`."""
        Host(os.environ).apply_steps(self.scheduler.plan_removal(self.label))


def list_installed_jobs(home: str) -> list[InstalledJob]:
    """Return a home's jobs according to the schedulers, even if the home is damaged or gone."""
    return [job for job in _iterate_jobs(home) if _belongs_to_home(job, home)]


def is_other_home_scheduled(home: str) -> bool:
    """Return whether the user has a job for any home but this one."""
    return not all(_belongs_to_home(job, home) for job in _iterate_jobs(home))


def _belongs_to_home(job: InstalledJob, home: str) -> bool:
    if "--home" not in job.command[:-1]:
        return os.path.isdir(job.folder)
    job_home = job.command[job.command.index("--home") + 1]
    is_moved = os.path.isdir(job.folder) and not os.path.isdir(job_home)
    return is_moved or is_same_path(job_home, home)


def _iterate_jobs(home: str) -> Iterator[InstalledJob]:
    host = Host(os.environ)
    for candidate in select.list_platform_schedulers(host, home):
        try:
            labels = sorted(set(candidate.list_labels()))
        except SchedulerError:
            continue
        for label in labels:
            name = label.removeprefix(UNIT_PREFIX).removesuffix(SERVICE_SUFFIX)
            folder = os.path.abspath(os.path.join(home, "peers", name))
            scheduler = select.get_scheduler(candidate.name, host, folder)
            states = select.find_installations([scheduler], label)
            yield InstalledJob(scheduler, label, states[0][1].command if states else (), folder)


def interval_to_cron(every: str) -> str:
    """Convert an interval such as `5m` or `6h` to a cron expression.

    Raises:
        UsageError: The interval does not divide an hour or a day evenly.
    """
    minutes = parse_duration_ms(every, "the sync interval") // _MINUTE_MS
    if minutes < 60 and 60 % minutes == 0:
        return f"*/{minutes} * * * *"
    if minutes % 60 == 0 and minutes <= 24 * 60 and 24 % (minutes // 60) == 0:
        return f"0 */{minutes // 60} * * *" if minutes < 24 * 60 else "0 0 * * *"
    raise UsageError(
        f"--every {every} does not divide an hour or a day evenly; use 5m, 10m, 1h or 6h"
    )


def install_default_schedule(
    home: str,
    folder: str,
    identity: Identity,
    cron: str | None,
    scheduler: str | None = None,
    *,
    daemon: bool | None = None,
) -> tuple[str, list[str]]:
    """Install a peer's job, using the default interval if no schedule is configured.

    Args:
        home: The home that contains the peer.
        folder: The peer's directory.
        identity: The peer.
        cron: A cron expression that replaces the setting and the default, or None.
        scheduler: The scheduler's name, or None for the first one that works.
        daemon: Whether the peer also gets a service, or None to leave that unchanged.

    Returns:
        The installed cron expression and the scheduler's notes for the user.

    Raises:
        SchedulerError: The job cannot be installed, or cannot read the shared folder.
    """
    cron = cron or _find_default_cron(folder)
    summary = install_schedule(home, folder, identity, cron, scheduler, daemon=daemon)
    if problem := summary.get("access_problem"):
        raise SchedulerError(problem)
    return summary["cron"], summary["notes"]


def _find_default_cron(folder: str) -> str | None:
    """Return the default interval as a cron expression, or None if the peer has a schedule."""
    origins = {entry.name: entry.origin for entry in settings.resolve_settings(folder, os.environ)}
    return interval_to_cron(DEFAULT_INTERVAL) if origins["schedule.cron"] == "default" else None


def describe_cron(cron: str) -> str:
    """Describe a cron expression as "every 5 minutes" or similar, or else as "at <cron>"."""
    for unit, prefix, suffix in (("minute", "*/", " * * * *"), ("hour", "0 */", " * * *")):
        count = cron.removeprefix(prefix).removesuffix(suffix)
        if count.isdecimal() and "/" in cron:
            return f"every {unit}" if count == "1" else f"every {count} {unit}s"
    return f"at {cron}"


def remove_schedule(home: str, folder: str, identity: Identity) -> dict[str, Any]:
    """Remove a peer's job from every scheduler that has it, and stop its service.

    Args:
        home: The home that contains the peer.
        folder: The peer's directory.
        identity: The peer.

    Returns:
        A JSON summary, in which `changed` says whether there was a job or a service.
    """
    with _lock_schedule(folder):
        plan, candidates, host = _build_plan(home, folder, identity, None, daemon=False)
        steps = select.plan_removal_steps(plan.label, candidates)
        host.apply_steps(steps)
        had_service = service.is_service_enabled(folder)
        steps += _remove_service(folder, plan.label + SERVICE_SUFFIX, candidates)
    return {"peer": identity.name, "label": plan.label, "changed": bool(steps) or had_service}


def _lock_schedule(folder: str) -> AbstractContextManager[None]:
    """Serialize schedule changes within a home, because its peers share one crontab."""
    return wait_for_lock(os.path.dirname(folder), "schedule.lock", lambda: None)


def find_installed_cron(folder: str, identity: Identity) -> str | None:
    """Return a peer's cron expression if a scheduler has a job for it, or else None."""
    if find_installed_scheduler(folder, identity) is None:
        return None
    return settings.load_settings(folder, os.environ).schedule.cron


def format_removal_reminder(home: str, folder: str, identity: Identity) -> Iterator[str]:
    """Yield a reminder for each scheduler that still runs a peer that has left or moved.

    Args:
        home: The home that contains the peer.
        folder: The peer's directory.
        identity: The peer.
    """
    plan, candidates, _ = _build_plan(home, folder, identity, None, daemon=False)
    for selected, _ in select.find_installations(candidates, plan.label):
        command = f"peer config schedule remove --as {identity.name}"
        yield f"{selected.name} still runs this peer on this machine; to stop that: {command}"


def _save_schedule_settings(folder: str, cron: str | None) -> None:
    """Save the schedule settings that came from options or the environment."""
    overrides = {
        setting.name: setting.value
        for setting in settings.resolve_settings(folder, os.environ)
        if setting.origin == "environment" and setting.name.startswith("schedule.")
    }
    if cron is not None:
        overrides["schedule.cron"] = settings.parse_setting("schedule.cron", cron)
    if overrides:
        settings_editor.update_settings(folder, overrides)


def _build_plan(
    home: str, folder: str, identity: Identity, cron: str | None, daemon: bool
) -> tuple[SchedulePlan, list[Scheduler], Host]:
    """Return the peer's job plan, the candidate schedulers and the host."""
    host = Host(os.environ)
    schedule = select.override_cron(settings.load_settings(folder, os.environ).schedule, cron)
    plan = select.build_plan(folder, identity, schedule, home=home, is_daemon=daemon)
    return plan, select.list_platform_schedulers(host, folder), host


def _select_scheduler(
    name: str | None, candidates: list[Scheduler], host: Host, folder: str
) -> tuple[Scheduler, list[str]]:
    """Choose the named or first usable scheduler."""
    eligible = candidates
    if name is not None:
        eligible = [select.get_scheduler(name, host, folder)]
        if all(candidate.name != name for candidate in candidates):
            candidates += eligible
    try:
        return select.select_scheduler(eligible)
    except SchedulerError as error:
        alternatives = [
            candidate.name
            for candidate in candidates
            if candidate.name != name and candidate.find_problem() is None
        ]
        if name is None or not alternatives:
            raise
        raise SchedulerError(
            f"{error}, or run `peer config schedule install --scheduler {alternatives[0]}`"
        ) from error


def _plan_to_json(plan: SchedulePlan, selected: Scheduler, daemon: bool) -> dict[str, Any]:
    """Return the JSON fields that describe a job."""
    advice = selected.build_advice(plan)
    return {
        "peer": plan.name,
        "label": plan.label,
        "scheduler": selected.name,
        "cron": plan.cron,
        "daemon": daemon,
        "command": list(plan.command),
        "log": advice.log,
        "test": advice.test,
        "notes": list(advice.notes),
    }
