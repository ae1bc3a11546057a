"""Tests that local tasks finish once despite kills, wrong clocks and full disks.

The slow test runs ten worlds per `SEEDS`: 1,000 under `make sim` and 100 under `make test-slow`.
"""

from __future__ import annotations

import itertools
import os

import pytest

from tests.coding.code.simulation.worker_world import run_world

pytestmark = pytest.mark.integration

BATCH = 50


@pytest.mark.parametrize("seed", range(5))
def test_each_task_finishes_once_despite_random_worker_faults(seed: int) -> None:
    run_world(seed)


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, 10 * int(os.environ.get("SEEDS", "10")), BATCH))
def test_each_task_finishes_once_across_many_fault_seeds(first: int) -> None:
    for seed in range(first, first + BATCH):
        run_world(seed)


def test_kill_at_any_commit_still_completes_each_task_once() -> None:
    for dies_at in itertools.count(1):
        world = run_world(0, dies_at)
        assert world.list_task_states() == ["done"] * 3
        if world.commits < dies_at:
            return


@pytest.mark.slow
def test_worker_simulation_is_deterministic_for_a_seed() -> None:
    assert run_world(1).event_log == run_world(1).event_log
