"""Every planted bug is caught, in a short run that has nothing to tell without it.

A change of the simulator changes every run. Then other seeds are tried, and this takes longer;
`python -m tests.simulation.bugs --keep` finds the short runs anew.
"""

from __future__ import annotations

import pytest

from tests.simulation.bugs import load_bugs
from tests.simulation.bugs.detection import (
    is_clean,
    list_control_runs,
    load_saved_runs,
    replay_saved_run,
)

pytestmark = pytest.mark.slow

KEPT = load_saved_runs()


def test_every_bug_has_a_run_that_catches_it() -> None:
    assert sorted(KEPT) == sorted(load_bugs()), "run `python -m tests.simulation.bugs --keep`"


@pytest.mark.parametrize("name", sorted(KEPT))
def test_the_bug_is_caught(name: str) -> None:
    assert replay_saved_run(name, KEPT[name]) is not None


@pytest.mark.parametrize(("weather", "seed", "ticks", "quiet"), list_control_runs())
def test_the_same_run_without_a_bug_is_clean(
    weather: str, seed: int, ticks: int, quiet: int | None
) -> None:
    assert is_clean(weather, seed, ticks, quiet)
