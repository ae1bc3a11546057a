"""Runs that once failed, made as short as they go: each showed a bug of the product.

`cases/NAME.json` is what `python -m tests.simulation replay SEED --minimise` left; `found` says
what was wrong.
The same faults, told as stories, are in `tests/simulation/test_regressions.py`.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.simulation.run import run_simulation
from tests.simulation import replay

CASES = sorted(Path(__file__).with_name("cases").glob("*.json"))


@pytest.mark.parametrize("path", CASES, ids=[path.stem for path in CASES])
def test_what_once_failed_holds(path: Path) -> None:
    plan = replay.load_plan(path)
    outcome = run_simulation(plan)
    assert outcome.violations == ()
    assert frozenset(strike.key for strike in outcome.strikes) == plan.only, "another story now"
