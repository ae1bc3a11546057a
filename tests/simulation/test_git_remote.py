"""Tests of whole runs on a drive that defers writes."""

from __future__ import annotations

import pytest

from tests.simulation.simulator.plan import BATCH_FAULTS, Plan
from tests.simulation.simulator.run import run_simulation
from tests.simulation.simulator.scenario import load_scenario


@pytest.mark.slow
def test_network_converges_after_dropped_batches_and_lost_replies() -> None:
    result = run_simulation(Plan(load_scenario("git-remote"), 1, ticks=20))
    assert not result.violations
    assert {fault.fault for fault in result.injected_faults} >= {*BATCH_FAULTS}
    assert result.totals["ShareUnavailableError"]
