"""Check that the scheduled tick and the service can start, by running their installed commands."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from peer.kernel.base.subprocesses import run_command
from peer.kernel.storage.paths import Identity
from peer.service.findings import Findings, finding_critical, finding_ok, finding_warn
from peer.service.scheduling import service
from peer.service.scheduling.crontab import is_cron_running
from peer.service.scheduling.host import Host
from peer.service.scheduling.install import (
    InstalledJob,
    find_scheduler_name,
    inspect_schedule,
    install_schedule,
    list_installed_jobs,
    start_unscheduled_service,
)
from peer.service.scheduling.systemd import is_lingering
from soma_protocol.errors import SomaError

_PROBE_TIMEOUT_S = 60
_ACCOUNT_VARIABLES = ("HOME", "USERPROFILE", "APPDATA", "SYSTEMROOT")
_REINSTALL = "run `peer config schedule install`"


def probe_peer_command(command: Sequence[str]) -> str | None:
    """Return why an installed `peer` command line cannot start under a scheduler, or None.

    Its subcommand is replaced by one that loads the package and changes nothing.
    """
    if "peer" not in command:
        return "its command is damaged"
    if not os.path.exists(command[0]):
        return f"{command[0]} no longer exists"
    launcher = command[: command.index("peer") + 1]
    environment = {name: os.environ[name] for name in _ACCOUNT_VARIABLES if name in os.environ}
    environment["PATH"] = os.defpath
    error = run_command([*launcher, "tick", "--help"], _PROBE_TIMEOUT_S, None, environment).error
    return f"{launcher[0]} cannot run soma-network (it {error})" if error else None


def check_schedules(home: str, identities: Sequence[tuple[str, Identity]]) -> Findings:
    """Check the jobs and services of peers, given with their directories, in the home `home`."""
    jobs = list_installed_jobs(home)
    for folder, identity in identities:
        own_jobs = [job for job in jobs if job.folder == os.path.abspath(folder)]
        with suppress(SomaError):  # Other checks report invalid settings and a damaged home.
            yield from _check_jobs(home, folder, identity, own_jobs)
            if service.is_service_enabled(folder):
                yield from _check_service(home, folder, identity)
    for job in jobs:
        if not os.path.isdir(job.folder):
            text = f"{job.scheduler.name} still starts a peer that was deleted"
            yield finding_warn("schedule", text, f"remove the job {job.label}", job.remove)


def _check_jobs(home: str, folder: str, identity: Identity, jobs: list[InstalledJob]) -> Findings:
    check = f"{identity.name}: schedule"
    fix = partial(_reinstall, home, folder, identity)
    summary = inspect_schedule(home, folder, identity) if jobs else {}
    if not summary.get("installed"):
        if service.is_service_enabled(folder):
            text = "no tick is scheduled, so nothing restarts the service"
            if find_scheduler_name():
                yield finding_warn(check, text, _REINSTALL, fix)
            else:
                yield finding_warn(check, text, "install cron, then run `peer setup`")
        return
    name = summary["scheduler"]
    if problem := next(filter(None, (probe_peer_command(job.command) for job in jobs)), None):
        yield finding_critical(check, f"the {name} job cannot start: {problem}", _REINSTALL, fix)
    elif not summary["current"]:
        text = f"the {name} job is inactive, or differs from the settings or this installation"
        yield finding_warn(check, text, _REINSTALL, fix)
    elif name == "cron" and not is_cron_running():
        text = "cron is not running, so no scheduled tick starts"
        yield finding_warn(check, text, "run `sudo service cron start`")
    elif name == "systemd" and summary["daemon"] and not is_lingering(Host(os.environ)):
        text = "the service stops when you log out"
        yield finding_warn(check, text, "run `sudo loginctl enable-linger $USER`")
    else:
        yield finding_ok(check, f"the command of the {name} job runs")


def _check_service(home: str, folder: str, identity: Identity) -> Findings:
    check = f"{identity.name}: service"
    fix = partial(_reinstall, home, folder, identity)
    remedy = "run `peer setup`"
    config = service.load_service_config(folder)
    problem = probe_peer_command(config.command if config else ())
    status = service.read_service_status(folder)
    if problem:
        yield finding_critical(check, f"the service cannot start: {problem}", remedy, fix)
    elif status.error:
        text = f"the service cannot sync: {status.error}"
        yield finding_warn(check, text, "run `peer tick` to see why", fix)
    elif status.state in ("stopped", "hung"):
        yield finding_warn(check, f"the service is {status.state}", remedy, fix)
    else:
        yield finding_ok(check, f"{status.state}, as process {status.pid}")


def _reinstall(home: str, folder: str, identity: Identity) -> None:
    if service.read_service_status(folder).error:
        service.stop_service(folder)
    if (
        scheduler := inspect_schedule(home, folder, identity).get("scheduler")
        or find_scheduler_name()
    ):
        install_schedule(home, folder, identity, None, scheduler)
    else:
        start_unscheduled_service(home, folder, identity)
    if service.is_service_enabled(folder):
        service.wait_for_service(folder)
