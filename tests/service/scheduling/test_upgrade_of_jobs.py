"""The jobs that version 0.4 has installed, one for each peer, keep their peers in sync."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.kernel.base.version import PEER_COMMAND
from peer.kernel.storage.paths import list_identities, read_identity
from peer.service import marks
from peer.service.doctor.schedule import check_schedule
from peer.service.scheduling import install
from peer.service.scheduling.job import LABEL_PREFIX, Job, build_job
from tests.support.peer_cli import PeerCli, make_network
from tests.support.scheduler_tools import FakeSchedulerTools

pytestmark = [pytest.mark.integration, pytest.mark.posix]


@pytest.fixture
def cli(tmp_path: Path, tools: FakeSchedulerTools) -> PeerCli:
    """Return a home in which core has an old job that ticks, and scout an old service."""
    cli = make_network(tmp_path)
    for name, words in (("core", ("tick", "--spread")), ("scout", ("run", "--service"))):
        share = read_identity(str(cli.get_peer_dir(name))).share
        command = (*PEER_COMMAND, *words, "--home", str(cli.home), "--as", name, "--network", share)
        install.get_scheduler("cron").install(Job(LABEL_PREFIX + name, command, str(cli.home)))
    return cli


def test_old_job_still_ticks(cli: PeerCli) -> None:
    job = next(install.list_jobs())
    arguments = job.command[len(PEER_COMMAND) : -2]  # Without the redirections.
    assert cli(*arguments, "--json").json["peer"] == "core"


def test_doctor_replaces_the_old_jobs_and_keeps_all_of_their_peers(cli: PeerCli) -> None:
    home = str(cli.home)
    [finding] = check_schedule(home, list_identities(home, "peers"))
    assert finding.fix is not None
    finding.fix()
    assert [job.label for job in install.list_jobs()] == [build_job(home).label]
    core, scout = (str(cli.get_peer_dir(name)) for name in ("core", "scout"))
    assert install.list_scheduled_folders(home) == [core, scout]
    assert [marks.has_mark(folder, marks.ENABLED) for folder in (core, scout)] == [False, True]
