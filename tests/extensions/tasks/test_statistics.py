"""The cheap queries about tasks."""

from __future__ import annotations

import pytest

from peer.extensions.tasks.storage.statistics import list_expired_leases
from peer.extensions.tasks.storage.store import TaskStore
from tests.support.homes import tasks as homes
from tests.support.network import FIVE_PEERS, Network


@pytest.fixture
def network() -> Network:
    network = Network(FIVE_PEERS)
    network.run_rounds()
    return network


@pytest.mark.parametrize(
    ("reason", "has_code", "is_listed"),
    [
        ("any wording", True, True),
        ("the agent failed", False, False),
    ],
)
def test_statistics_list_expired_task_leases_by_their_code(
    network: Network, reason: str, has_code: bool, is_listed: bool
) -> None:
    home = network.peers["core"].home
    task = homes.add_task(home, "t" * 26, "a task", 1_000)
    run_id = homes.start_run(home, task, "scout@lab.eu", 1_000)
    with home.transaction():
        home[TaskStore].end_run(run_id, reason, 2_000)
        if has_code:
            home[TaskStore].mark_lease_expired(task)
    expected = [(task.row_id, "scout@lab.eu", 2_000)] if is_listed else []
    assert list_expired_leases(home.db, 1_500) == expected
