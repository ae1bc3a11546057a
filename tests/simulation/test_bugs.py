"""Tests that each planted bug is caught by a short run that passes without the bug.

A change to the simulator can change every run. Other seeds are then tried, which is slower; `python
-m tests.simulation.bugs --keep` replaces the saved runs that no longer catch their bug.
"""

from __future__ import annotations

import pytest

from tests.simulation.bugs import load_bugs, plant_bug
from tests.simulation.bugs.detection import (
    is_clean,
    list_control_runs,
    load_saved_runs,
    replay_saved_run,
)

SAVED_RUNS = load_saved_runs()


def test_every_deliberately_planted_bug_has_a_saved_simulation_run() -> None:
    assert sorted(SAVED_RUNS) == sorted(load_bugs()), "run `python -m tests.simulation.bugs --keep`"


@pytest.mark.parametrize("name", load_bugs())
def test_patch_for_each_planted_bug_still_applies_to_the_current_source(name: str) -> None:
    with plant_bug(load_bugs()[name]):
        pass


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(SAVED_RUNS))
def test_planted_bug_causes_an_invariant_violation(name: str) -> None:
    assert replay_saved_run(name, SAVED_RUNS[name]) is not None


@pytest.mark.slow
@pytest.mark.parametrize(("scenario", "seed", "ticks", "quiet"), list_control_runs())
def test_saved_run_has_no_violation_without_its_planted_bug(
    scenario: str, seed: int, ticks: int, quiet: int | None
) -> None:
    assert is_clean(scenario, seed, ticks, quiet)
