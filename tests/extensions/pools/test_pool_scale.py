"""Real pool workers on three NATS servers, while workers come and go and a server is killed."""

from __future__ import annotations

import pytest

from benchmarks.pool import BASELINE, MAX_RATIO, Scenario, measure_scenario

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600)]


def test_twenty_workers_give_each_task_one_result_at_about_the_cost_of_two() -> None:
    pytest.importorskip("nats")

    many = measure_scenario(Scenario())
    few = measure_scenario(BASELINE)

    assert many.violations == few.violations == []
    assert many.contributors > 20
    assert sum(many.outcomes.values()) > many.outcomes["done"] == 200
    assert many.cpu_s["coordinator"] <= MAX_RATIO * few.cpu_s["coordinator"]
