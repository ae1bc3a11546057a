"""Tasks under kills, wrong clocks and full disks: each ends once, or waits for a person."""

from __future__ import annotations

import itertools

import pytest

from tests.simulation.worker_world import play

BATCH = 50


@pytest.mark.parametrize("seed", range(5))
def test_each_task_ends_once_whatever_happens_to_workers(seed: int) -> None:
    play(seed)


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, 1_000, BATCH))
def test_each_task_ends_once_in_a_thousand_worlds(first: int) -> None:
    for seed in range(first, first + BATCH):
        play(seed)


def test_a_death_at_any_commit_leaves_each_task_done_once() -> None:
    for dies_at in itertools.count(1):
        world = play(0, dies_at)
        assert world.states() == ["done"] * 3
        if world.commits < dies_at:
            return


@pytest.mark.slow
def test_a_seed_tells_the_same_story_twice() -> None:
    assert play(1).story == play(1).story
