"""Check that a home's job can start, by running its command, and that the service runs."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import closing
from functools import partial

from peer.engines.environment import build_rehearsal_environment, record_user_environment
from peer.home import marks
from peer.home.findings import Finding, Findings, finding_critical, finding_ok, finding_warn
from peer.home.local_peer import open_peer
from peer.home.processes.subprocesses import run_command
from peer.home.storage.paths import Identity, get_home_root, read_identity
from peer.service.scheduling import install, service
from peer.service.scheduling.job import build_job

_PROBE_TIMEOUT_S = 60
_REPAIR = "run `peer doctor --fix`"


def check_schedule(home: str, identities: Sequence[tuple[str, Identity]]) -> Findings:
    """Check the job of a home, and the service of its peers, given with their directories."""
    jobs = list(install.list_jobs())
    own_jobs = [job for job in jobs if job.belongs_to(home)]
    folders = install.list_scheduled_folders(home) if identities else []
    if folders:
        yield _check_job(folders[0], own_jobs)
    for job in jobs:
        if not os.path.isdir(job.home) and job not in own_jobs:
            text = f"{job.scheduler.name} still syncs {job.home or 'a home'}, which is gone"
            yield finding_warn("schedule", text, f"remove the job {job.label}", job.remove)
    for folder, identity in identities:
        if marks.has_mark(folder, marks.ENABLED):
            if not folders:
                text = "no tick is scheduled, so nothing restarts the service"
                yield finding_warn("schedule", text, "install cron, then run `peer setup`")
            yield _check_service(folder, f"{identity.name}: service")


def _check_job(folder: str, jobs: list[install.InstalledJob]) -> Finding:
    home = get_home_root(folder)
    fix = partial(_repair_job, folder)
    if not jobs:
        return finding_warn("schedule", "no scheduler has the job of this home", _REPAIR, fix)
    scheduler = jobs[0].scheduler
    if problem := probe_peer_command(jobs[0].command, home):
        text = f"the {scheduler.name} job cannot start: {problem}"
        return finding_critical("schedule", text, _REPAIR, fix)
    if len(jobs) > 1 or not scheduler.is_current(build_job(home)):
        text = f"the {scheduler.name} job is inactive, or belongs to another installation"
        return finding_warn("schedule", text, _REPAIR, fix)
    text, _, remedy = "".join(scheduler.list_notes()[:1]).partition("; ")
    if remedy and (scheduler.name == "cron" or marks.has_mark(folder, marks.ENABLED)):
        return finding_warn("schedule", text, remedy)
    return finding_ok("schedule", f"the command of the {scheduler.name} job runs")


def probe_peer_command(command: Sequence[str], home: str | None = None) -> str | None:
    """Return why an installed `peer` command line cannot start under a scheduler, or None.

    Its subcommand is replaced by one that loads the package and changes nothing.
    """
    if "peer" not in command:
        return "its command is damaged"
    if not os.path.exists(command[0]):
        return f"{command[0]} no longer exists"
    probe = [*command[: command.index("peer") + 1], "tick", "--help"]
    error = run_command(probe, _PROBE_TIMEOUT_S, None, build_rehearsal_environment(home)).error
    return f"{command[0]} cannot run soma-network (it {error})" if error else None


def _check_service(folder: str, check: str) -> Finding:
    fix = partial(_restart_service, folder)
    status = service.read_service_status(folder)
    if status.error:
        text = f"the service cannot sync: {status.error}"
        return finding_warn(check, text, "run `peer tick` to see why", fix)
    if status.state in ("stopped", "hung"):
        return finding_warn(check, f"the service is {status.state}", "run `peer setup`", fix)
    return finding_ok(check, f"{status.state}, as process {status.pid}")


def _repair_job(folder: str) -> None:
    """Install the job with this shell's environment."""
    peer = open_peer(folder, read_identity(folder))
    with closing(peer.home):
        record_user_environment(peer)
    install.install_schedule(folder)


def _restart_service(folder: str) -> None:
    service.stop_service(get_home_root(folder))
    service.start_service(get_home_root(folder))
    service.wait_for_service(folder)
