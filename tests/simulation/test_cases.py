"""Minimised simulation runs that once exposed a bug in the product.

Each `cases/NAME.json` was written by `python -m tests.simulation replay SEED --minimise`, and its
`found` field describes the original violation. `test_regressions.py` covers the same bugs with
hand-written tests.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.simulation.simulator.run import run_simulation
from tests.simulation.tools import replay

pytestmark = pytest.mark.integration

CASES = sorted(Path(__file__).with_name("cases").glob("*.json"))


@pytest.mark.parametrize("path", CASES, ids=[path.stem for path in CASES])
def test_previously_failing_simulation_now_has_no_violation(path: Path) -> None:
    plan = replay.load_plan(path)
    result = run_simulation(plan)
    assert result.violations == ()
    assert frozenset(fault.key for fault in result.injected_faults) == plan.only, (
        "the plan no longer injects the same faults"
    )
