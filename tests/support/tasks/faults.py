"""Simulated faults of a machine and its engines."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.tasks.lifecycle.incidents import list_incidents
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.views import engines
from peer.home.local_peer import LocalPeer
from peer.platform import disks
from tests.support.homes import tasks as homes


@pytest.fixture(autouse=True)
def fake_disks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a file named `disk-filler` make the disk of its directory nearly full."""

    def read_space(path: str) -> disks.DiskSpace:
        is_full = any(
            (parent / "disk-filler").exists() for parent in (Path(path), *Path(path).parents)
        )
        return disks.DiskSpace(1 << 30, 1 << 20 if is_full else 1 << 29)

    monkeypatch.setattr(disks, "read_disk_space", read_space)


def assert_unharmed(peer: LocalPeer, task: Task, machine: LocalPeer) -> None:
    task = homes.get_task(peer, task.id)
    assert task.state == "done"
    assert (task.failed_attempts, task.interruptions, task.code.failed_checks) == (0, 0, 0)
    assert {(entry.kind, entry.machine) for entry in list_incidents(peer, task)} == {
        ("fault", machine.address)
    }


def retry_engines(peer: LocalPeer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engines, "start_worker", lambda peer: None)
    engines.clear_cooldowns(peer)
