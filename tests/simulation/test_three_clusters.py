"""Tests that gossip and direct messages cross simulated clusters despite faulty bridges."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.simulation.simulator.plan import Plan
from tests.simulation.simulator.run import run_simulation
from tests.simulation.simulator.scenario import load_scenario

SCENARIO = load_scenario("three-clusters")


@pytest.mark.costly
def test_insights_reach_all_clusters_despite_one_lost_and_one_lying_bridge() -> None:
    result = run_simulation(Plan(SCENARIO, 1, peers=2, ticks=7, quiet=11))
    assert result.violations == ()
    assert {("lost-machine", "eu-1@lab"), ("false-relay", "plant-1@eu")} <= {
        (fault.fault, fault.peer) for fault in result.injected_faults
    }
    assert Counter(name.partition("@")[2] for name in result.names) == {
        "lab": 4,
        "eu": 6,
        "plant": 4,
    }


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 7))
@pytest.mark.integration
def test_three_cluster_simulation_violates_no_invariant(seed: int) -> None:
    assert run_simulation(Plan(SCENARIO, seed)).violations == ()


@pytest.mark.slow
def test_matches_come_down_a_hierarchy_despite_killed_restored_and_lost_bridges() -> None:
    assert run_simulation(Plan(load_scenario("hierarchy"), 1)).violations == ()


@pytest.mark.slow
def test_multi_cluster_simulation_is_deterministic() -> None:
    plan = Plan(SCENARIO, 3, peers=2, ticks=6, quiet=2)
    assert run_simulation(plan) == run_simulation(plan)


@pytest.mark.slow
def test_messages_cross_two_links_despite_bridges_that_fail_withhold_or_duplicate() -> None:
    result = run_simulation(Plan(load_scenario("cross-cluster-mail"), 1))
    assert result.violations == ()
    injected = {fault.fault for fault in result.injected_faults}
    assert injected >= {"lost-machine", "withheld-mail", "doubled-mail"}
