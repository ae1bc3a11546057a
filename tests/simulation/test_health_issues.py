"""Peers with troubles of their own, played: told, told again, over; and all know it in the end."""

from __future__ import annotations

import pytest

from peer.simulation import run
from peer.simulation.plan import OPT_IN_FAULTS, Plan
from peer.simulation.scenario import load_scenario
from peer.simulation.world import World
from soma_protocol import canonical
from tests.support import homes

SCENARIO = "under-the-weather"


@pytest.fixture
def worlds(monkeypatch: pytest.MonkeyPatch) -> list[World]:
    """The worlds of the runs that a test makes."""
    made: list[World] = []

    class Kept(World):
        def __init__(self, plan: Plan, cluster: str) -> None:
            super().__init__(plan, cluster)
            made.append(self)

    monkeypatch.setattr(run, "World", Kept)
    return made


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in (1, 2))])
def test_what_was_wrong_is_over_for_everybody(seed: int, worlds: list[World]) -> None:
    """CHECK-1, CHECK-3, CHECK-4, CHECK-7: whoever died, was halted or alone meanwhile."""
    outcome = run.run_simulation(Plan(load_scenario(SCENARIO), seed, ticks=50))
    assert not outcome.violations
    assert sum(strike.fault == "unwell" for strike in outcome.strikes) > 2
    told = [
        canonical.decode(entry.data)
        for one in worlds[0].list_honest_members()
        for entry in homes.list_written(one, "alert")
        if entry.auto
    ]
    firsts = [one for one in told if one.get("re") is None]
    ends = [one for one in told if one.get("re") and one["body"].get("severity") == "info"]
    assert len(firsts) > 2
    assert len(ends) == len(firsts), "each has one end"
    assert len(told) > len(firsts) + len(ends), "and some were told again"


def test_it_comes_only_where_a_scenario_names_it() -> None:
    for seed in range(40):
        drawn = Plan(load_scenario("any-weather"), seed).get_fault_rates()
        assert not {*OPT_IN_FAULTS} & drawn.keys()
    assert "unwell" in Plan(load_scenario(SCENARIO), 1).get_fault_rates()
