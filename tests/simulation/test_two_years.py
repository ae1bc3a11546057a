"""Tests that the shared folder and homes stop growing, with five peers and four ticks a day.

By default the test simulates 100 days and checks absolute limits. `make years` (MONTHS=24)
simulates two years and also compares them. docs/concepts.md states the bound: storage reaches a
plateau after the first year, once every retention period has passed. Insights do not expire and
have their own limit (KEEP-2), so the comparison leaves them out.
"""

from __future__ import annotations

import os
from dataclasses import replace

import pytest

from tests.simulation.simulator.plan import Plan
from tests.simulation.simulator.run import run_simulation
from tests.simulation.simulator.scenario import load_scenario

YEAR = 4 * 365
TOTAL_TICKS = YEAR * int(os.environ.get("MONTHS", "0")) // 12 or 400
MAX_FILES = 600
MAX_SHARE_BYTES = 500_000
MAX_HOME_BYTES = 5 * 5_000_000


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_storage_stays_bounded_and_stops_growing_after_first_year() -> None:
    scenario = load_scenario("five-at-home")
    if TOTAL_TICKS > YEAR:
        scenario = replace(scenario, traffic={**scenario.traffic, "insight": 0})
    result = run_simulation(Plan(scenario, seed=1, ticks=TOTAL_TICKS))
    assert not result.violations
    first = result.rounds[:YEAR]
    second = result.rounds[YEAR + 100 : TOTAL_TICKS]
    for metric in ("files", "share_bytes", "home_bytes") if second else ():
        before = max(getattr(stats, metric) for stats in first)
        after = max(getattr(stats, metric) for stats in second)
        assert after <= before * 1.25, f"{metric}: {before} in the first year, then {after}"
    assert max(stats.files for stats in result.rounds) <= MAX_FILES
    assert max(stats.share_bytes for stats in result.rounds) <= MAX_SHARE_BYTES
    assert max(stats.home_bytes for stats in result.rounds) <= MAX_HOME_BYTES
