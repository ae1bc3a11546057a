"""Tests that forged steward documents have no effect while genuine ones do."""

from __future__ import annotations

import pytest

from tests.simulation.simulator.plan import Plan
from tests.simulation.simulator.run import run_simulation
from tests.simulation.simulator.scenario import load_scenario

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_forged_steward_documents_pause_no_peer_and_approve_nothing(seed: int) -> None:
    """AUTH-7, ROOT-9, ASK-1."""
    plan = Plan(
        load_scenario("five-at-home"), seed, ticks=16, quiet=6, faults={"usurp": 300, "asked": 60}
    )
    result = run_simulation(plan)
    assert result.violations == ()
    assert sum(fault.fault == "usurp" for fault in result.injected_faults) > 15
    assert not result.totals.get("paused")


@pytest.mark.slow
def test_simulation_with_approvals_and_denials_violates_no_invariant() -> None:
    """ASK-2."""
    faults = {"asked": 100, "usurp": 60, "kill": 10}
    result = run_simulation(
        Plan(load_scenario("five-at-home"), 5, ticks=20, quiet=8, faults=faults)
    )
    assert result.violations == ()
    assert {"asked", "usurp"} <= {fault.fault for fault in result.injected_faults}
    assert result.totals["denied"]
