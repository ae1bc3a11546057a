"""The limits of a machine apply to the agents and checks of a repository."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from peer.coding.tasks.lifecycle import faults
from peer.coding.tasks.lifecycle.incidents import list_incidents
from peer.coding.tasks.workspace import resources
from peer.platform import disks
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.transfers import RemoteSquad, squad

__all__ = ["shop", "squad"]

EXCESSES = {
    "minutes=1": "sleep 60",
    "processes=6": "for n in 1 2 3 4 5 6; do env -i sleep 60 & done; wait",
    "memory_mb=30": f'{sys.executable} -c "import os, time; x=os.urandom(40<<20); time.sleep(60)"',
    "free_disk_mb=2": "head -c 5000000 /dev/urandom >huge; sleep 60",
}


def set_limit(monkeypatch: pytest.MonkeyPatch, home: Path, limit: str) -> None:
    """Set a small limit, and give the home a disk of 6 MB on which only `huge` takes space."""

    def read_space(path: str) -> disks.DiskSpace:
        files = Path(path).glob("*/*/repo/huge") if Path(path).is_relative_to(home) else ()
        return disks.DiskSpace(free_bytes=6_000_000 - sum(file.stat().st_size for file in files))

    monkeypatch.setenv("PEER_WORK_LIMITS", limit)
    monkeypatch.setattr(resources, "PROCESS_INTERVAL_MS", 0)
    if limit.startswith("minutes"):
        monkeypatch.setattr(resources, "MINUTE_MS", 1_000)
    if limit.startswith("free_disk"):
        monkeypatch.setattr(disks, "read_disk_space", read_space)
        monkeypatch.setattr("peer.engines.resource_limits._MAX_FLOOR_BYTES", 2 << 20)


@pytest.mark.integration
@pytest.mark.parametrize("limit", EXCESSES)
def test_attempt_at_a_limit_fails_its_task_and_spares_the_machine(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    """LIMIT-1."""
    set_limit(monkeypatch, squad.shop.cli.home, limit)
    task = squad.submit(EXCESSES[limit])
    squad.run_night(task, state="failed")
    task = squad.shop.reload(task)
    assert (task.attempt, task.reason_code) == (1, "limit_exceeded")
    assert f"work.limits {limit.partition('=')[0]}=" in task.reason
    assert [(entry.kind, entry.machine) for entry in list_incidents(squad.submitter, task)] == [
        ("limit", "librarian@lab")
    ]
    assert not faults.get_fault(squad.worker)


@pytest.mark.integration
@pytest.mark.parametrize("limit", ["processes=6", "free_disk_mb=2"])
def test_check_at_a_limit_fails(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    """LIMIT-1."""
    set_limit(monkeypatch, shop.cli.home, limit)
    task = shop.add_task(check=f"test -e cost || exit 0; {EXCESSES[limit]}")
    shop.run_merge_queues()
    shop.run_agents("echo 12 >cost; echo ok")
    shop.run_merge_queues()
    assert shop.list_outcomes(task) == ["check_failed"]
    assert "work.limits" in shop.reload(task).reason
    assert not faults.get_fault(shop.peer)


@pytest.mark.integration
def test_agent_runs_at_a_lower_priority(shop: RepositoryPeer) -> None:
    task = shop.add_task()
    shop.run_until_idle(f"sleep 0.3; {sys.executable} -c 'import os; print(os.nice(0))' | tee nice")
    assert int(shop.read_branch_file(task, "nice")) >= min(os.nice(0) + 1, 19)
