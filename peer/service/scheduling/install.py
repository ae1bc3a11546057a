"""Install and remove a home's job, and choose the peers that it ticks.

The schedulers are always asked for their current state, so a job is found even if its home is
damaged or gone. A home has one job in one scheduler; an installation removes any other.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from peer.home import marks
from peer.home.agent_facts import find_host_folder
from peer.home.config import settings, settings_editor
from peer.home.lock import wait_for_lock
from peer.home.storage.paths import (
    get_home_root,
    is_same_path,
    list_identities,
    make_private_file,
)
from peer.service.scheduling import service
from peer.service.scheduling.crontab import Crontab
from peer.service.scheduling.host import Host, SchedulerError
from peer.service.scheduling.job import Scheduler, build_job, require_printable
from peer.service.scheduling.systemd import Systemd

DEFAULT_INTERVAL = "5m"  # Short enough that collaborating peers do not wait long.
_SETTING = "schedule.cron"
_PLATFORM_SCHEDULERS = {"darwin": ("launchd", "cron"), "win32": ("windows",)}


class InstalledJob(NamedTuple):
    """A job of this program in a scheduler. Its `command` is empty if it is damaged."""

    scheduler: Scheduler
    label: str
    command: tuple[str, ...]

    @property
    def home(self) -> str:
        """The home that the command names, which may no longer exist, or ""."""
        return self.get_option("--home")

    def get_option(self, name: str) -> str:
        """Return the value of an option in the command, or ""."""
        words = self.command
        return words[words.index(name) + 1] if name in words[:-1] else ""

    def belongs_to(self, home: str) -> bool:
        """Return whether this is a job of a home."""
        is_named = bool(self.home) and is_same_path(self.home, home)
        return is_named or self.label == build_job(home).label

    def remove(self) -> None:
        """Remove the job from its scheduler, or raise `SchedulerError`."""
        self.scheduler.remove(self.label)


class InstalledSchedule(NamedTuple):
    """A peer's schedule, the scheduler of its home's job, and warnings for the user."""

    every: str
    scheduler: Scheduler
    notes: list[str]


def get_scheduler(name: str) -> Scheduler:
    """Return the adapter for `systemd`, `cron`, `launchd` or `windows`."""
    host = Host(os.environ)
    # These two import XML libraries, which would slow down `peer status` on other systems.
    if name == "launchd":
        from peer.service.scheduling.launchd import Launchd

        return Launchd(host)
    if name == "windows":
        from peer.service.scheduling.windows import TaskScheduler

        return TaskScheduler(host)
    return Systemd(host) if name == "systemd" else Crontab(host)


def list_schedulers() -> list[Scheduler]:
    """Return the schedulers that are usual on this system, in order of preference."""
    return list(map(get_scheduler, _PLATFORM_SCHEDULERS.get(sys.platform, ("systemd", "cron"))))


def list_jobs() -> Iterator[InstalledJob]:
    """Yield this program's jobs for all homes, skipping the schedulers that cannot be queried."""
    for scheduler in list_schedulers():
        with suppress(SchedulerError):
            for label, command in sorted(scheduler.list_jobs().items()):
                yield InstalledJob(scheduler, label, command)


def find_job(home: str) -> InstalledJob | None:
    """Return a home's job, or None if no scheduler has one."""
    return next((job for job in list_jobs() if job.belongs_to(home)), None)


def select_scheduler(home: str, name: str | None = None) -> Scheduler:
    """Return the named scheduler, or else the one with a home's job, or else the first that works.

    Raises:
        SchedulerError: It cannot be used.
    """
    candidates = list_schedulers() if name is None else [get_scheduler(name)]
    if name is None and (job := find_job(home)):
        candidates.sort(key=lambda candidate: candidate.name != job.scheduler.name)
    problems = []
    for candidate in candidates:
        if (problem := candidate.find_problem()) is None:
            return candidate
        problems.append(problem)
    raise SchedulerError(f"no scheduler is available: {'; '.join(problems)}")


def install_schedule(
    folder: str, every: str | None = None, scheduler_name: str | None = None
) -> InstalledSchedule:
    """Have the home's job tick the peer in a directory, and install the job if necessary.

    Args:
        folder: The peer's directory.
        every: The argument for `save_schedule`.
        scheduler_name: The argument for `select_scheduler`.

    Raises:
        SchedulerError: The job cannot be installed, or cannot read the shared folder. In the second
            case it stays installed, and starts to work once access is granted.
    """
    job = build_job(get_home_root(folder))
    require_printable(job.command)
    settings.load_settings(folder, os.environ)  # Invalid settings must change nothing.
    with wait_for_lock(os.path.dirname(folder), "schedule.lock", lambda: None):
        scheduler = select_scheduler(job.home, scheduler_name)
        make_private_file(job.log)  # The scheduler would create it readable by everyone.
        if not scheduler.is_current(job):
            scheduler.install(job)
        for other in list(list_jobs()):
            is_wanted = (other.scheduler.name, other.label) == (scheduler.name, job.label)
            if other.belongs_to(job.home) and not is_wanted:
                other.remove()
        every = save_schedule(folder, every)
        marks.set_mark(folder, marks.SCHEDULED)
    if scheduler.name == "launchd":
        from peer.service.scheduling.access_check import find_access_problem

        if problem := find_access_problem(job, folder):
            raise SchedulerError(problem)
    return InstalledSchedule(every, scheduler, scheduler.list_notes())


def save_schedule(folder: str, every: str | None) -> str:
    """Save and return a peer's schedule: `every`, else its setting, else `DEFAULT_INTERVAL`.

    Settings from `PEER_SCHEDULE_` variables are saved too, because the job lacks the variables.
    """
    values = {
        setting.name: setting.value
        for setting in settings.resolve_settings(folder, os.environ)
        if setting.origin != "default" and setting.name.startswith("schedule.")
    }
    every = every or str(values.get(_SETTING, DEFAULT_INTERVAL))
    settings_editor.update_settings(folder, values | {_SETTING: every})
    return every


def remove_schedule(folder: str) -> None:
    """Stop syncing the peer in a directory in the background. The job goes with its last peer."""
    home = get_home_root(folder)
    with wait_for_lock(os.path.dirname(folder), "schedule.lock", lambda: None):
        was_scheduled = marks.has_mark(folder, marks.SCHEDULED)
        service.disable_service(folder)
        if not list_scheduled_folders(home):
            for job in [job for job in list_jobs() if job.belongs_to(home)]:
                job.remove()
    if was_scheduled:  # Its heartbeats must not promise ticks that nothing runs.
        settings_editor.unset_setting(folder, _SETTING)


def list_scheduled_folders(home: str) -> list[str]:
    """Return the directories of the peers that a home's job ticks."""
    identities = list_identities(home, "peers", errors=[])
    return [folder for folder, _ in identities if marks.has_mark(folder, marks.SCHEDULED)]


def is_synced_in_background(folder: str) -> bool:
    """Return whether the service or a job ticks the peer in a directory, or an agent's host."""
    folder = find_host_folder(folder) or folder
    is_scheduled = marks.has_mark(folder, marks.SCHEDULED)
    return marks.is_served(folder) or (is_scheduled and bool(find_job(get_home_root(folder))))
