"""Tests that simulated health issues are reported, repeated and resolved on every peer."""

from __future__ import annotations

import pytest

from soma_protocol import canonical
from tests.simulation.simulator import run
from tests.simulation.simulator.faults import load_faults
from tests.simulation.simulator.plan import OPT_IN_FAULTS, Plan
from tests.simulation.simulator.scenario import load_scenario
from tests.simulation.simulator.world import World
from tests.support import homes

SCENARIO = "health-alerts"


@pytest.fixture
def worlds(monkeypatch: pytest.MonkeyPatch) -> list[World]:
    """Collect the worlds that the test's simulation runs create."""
    created: list[World] = []

    class RecordedWorld(World):
        def __init__(self, plan: Plan, cluster: str) -> None:
            super().__init__(plan, cluster)
            created.append(self)

    monkeypatch.setattr(run, "World", RecordedWorld)
    return created


@pytest.mark.integration
@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in (1, 2))])
def test_every_health_alert_gets_one_all_clear_despite_crashes_and_halts(
    seed: int, worlds: list[World]
) -> None:
    """CHECK-7."""
    result = run.run_simulation(Plan(load_scenario(SCENARIO), seed, ticks=50))
    assert not result.violations
    assert sum(fault.fault == "unwell" for fault in result.injected_faults) > 2
    alerts = [
        canonical.decode(entry.data)
        for member in worlds[0].list_honest_members()
        for entry in homes.list_written(member, "alert")
        if entry.auto
    ]
    first_alerts = [alert for alert in alerts if alert.get("re") is None]
    all_clears = [
        alert for alert in alerts if alert.get("re") and alert["body"].get("severity") == "info"
    ]
    assert len(first_alerts) > 2
    assert len(all_clears) == len(first_alerts), "each issue has exactly one all-clear"
    assert len(alerts) > len(first_alerts) + len(all_clears), "some alerts were repeated"


def test_opt_in_faults_occur_only_if_the_scenario_names_them() -> None:
    for seed in range(40):
        drawn = Plan(load_scenario("random-faults"), seed).get_fault_rates(load_faults())
        assert not {*OPT_IN_FAULTS} & drawn.keys()
    assert "unwell" in Plan(load_scenario(SCENARIO), 1).get_fault_rates(load_faults())
