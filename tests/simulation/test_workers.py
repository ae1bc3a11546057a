"""Tasks under kills, wrong clocks and full disks: each ends once, or waits for a person.

Ten worlds are played for each of `SEEDS`: 1,000 by `make sim`, and 100 by the check.
"""

from __future__ import annotations

import itertools
import os

import pytest

from tests.simulation.worker_world import run_world

BATCH = 50


@pytest.mark.parametrize("seed", range(5))
def test_each_task_ends_once_whatever_happens_to_workers(seed: int) -> None:
    run_world(seed)


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, 10 * int(os.environ.get("SEEDS", "10")), BATCH))
def test_each_task_ends_once_in_many_worlds(first: int) -> None:
    for seed in range(first, first + BATCH):
        run_world(seed)


def test_a_death_at_any_commit_leaves_each_task_done_once() -> None:
    for dies_at in itertools.count(1):
        world = run_world(0, dies_at)
        assert world.list_task_states() == ["done"] * 3
        if world.commits < dies_at:
            return


@pytest.mark.slow
def test_a_seed_tells_the_same_story_twice() -> None:
    assert run_world(1).event_log == run_world(1).event_log
