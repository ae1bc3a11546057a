"""A machine's fault pauses work, and costs neither an attempt nor a finished agent's work."""

from __future__ import annotations

import os
from pathlib import Path
from unittest.mock import patch

import pytest

from peer.coding.tasks.lifecycle import faults
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.progress.assess import assess_progress
from peer.coding.tasks.state_keys import WORK_REVISION
from peer.coding.tasks.worker.loop import run_slot
from peer.home.storage.database import Database
from peer.home.storage.reserve import RESERVE_DIR, fill_reserve
from peer.platform import disks
from soma_protocol.errors import DamagedHomeError, HomeError
from tests.support.homes import tasks as homes
from tests.support.tasks.faults import assert_unharmed, fake_disks
from tests.support.tasks.network import dispatch_task, make_squad_network, run_ready_tasks
from tests.support.tasks.squad import Squad

__all__ = ["fake_disks"]


@pytest.mark.costly
def test_unstarted_attempt_moves_to_another_member(monkeypatch: pytest.MonkeyPatch) -> None:
    """FAULT-1."""
    network = make_squad_network("core", "scout", "librarian")
    task = dispatch_task(network, "count", squad="dev")
    network.run_rounds(2)
    healthy, faulty = sorted(
        (network.peers["scout"], network.peers["librarian"]), key=homes.has_open_task
    )
    monkeypatch.setattr(faults, "_find_disk_fault", lambda peer: faults.LOW_DISK * (peer is faulty))
    assert run_ready_tasks(faulty) == []
    network.run_rounds(4)
    assert run_ready_tasks(healthy) == ["count"]
    network.run_rounds(3)
    assert_unharmed(network.peers["core"], task, faulty)


@pytest.mark.costly
@pytest.mark.parametrize("claims_changes", [False, True])
def test_submitter_learns_of_a_worker_that_keeps_declining(claims_changes: bool) -> None:
    """PROGRESS-1: the worker's heartbeat never admits the fault."""
    night = Squad()
    task = night.submit("paint", on="first")
    outcome = AttemptOutcome(error="no room", reason_code="machine_fault", retry_at_ms=0)
    verdicts = []
    for minute in range(16):
        if claims_changes:
            homes.set_value(night["first"], WORK_REVISION, minute)
        night.tick("scout", "first", "core")
        run_slot(night["first"], 0, lambda *_: outcome)
        progress = assess_progress(night["core"], night.get(task))
        verdicts.append((progress.state, progress.code, progress.machine))
    assert verdicts[-8:].count(("stalled", "fault", "first")) >= 6


def test_database_releases_the_reserve_on_a_full_disk(tmp_path: Path) -> None:
    database = Database(str(tmp_path / "home.db"), create=True)
    fill_reserve(str(tmp_path), 1 << 18)
    with database.transaction():
        assert os.listdir(tmp_path / RESERVE_DIR)
    with (
        patch.object(disks, "read_disk_space", return_value=disks.DiskSpace(free_inodes=0)),
        database.transaction(),
    ):
        assert not os.listdir(tmp_path / RESERVE_DIR)


def test_full_database_in_a_savepoint_is_not_called_damaged() -> None:
    database = Database(":memory:")
    database.read("CREATE TABLE filler (content)")
    database.read("PRAGMA max_page_count = 1")
    with pytest.raises(HomeError) as raised, database.transaction(), database.savepoint():
        database.write("INSERT INTO filler VALUES (?)", bytes(100_000))
    assert not isinstance(raised.value, DamagedHomeError)
