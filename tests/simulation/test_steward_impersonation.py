"""Whoever signs as a steward and is none pauses nobody, frees nobody, and sends nothing out."""

from __future__ import annotations

import pytest

from peer.simulation.plan import Plan
from peer.simulation.run import run_simulation
from peer.simulation.scenario import load_scenario


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_agents_who_sign_as_stewards_change_nothing(seed: int) -> None:
    """AUTH-8, ROOT-9, HALT-8, ASK-3: no home believes it, nothing goes without a steward's yes."""
    plan = Plan(
        load_scenario("ask-first"), seed, ticks=16, quiet=6, faults={"usurp": 300, "asked": 60}
    )
    outcome = run_simulation(plan)
    assert outcome.violations == ()
    assert sum(one.fault == "usurp" for one in outcome.strikes) > 15
    assert not any(one.paused for one in outcome.rounds)


@pytest.mark.slow
def test_what_is_ruled_and_agreed_on_happens() -> None:
    """ASK-2, VOTE-18: in the scenario a yes lets messages go, a no does not, and votes are won."""
    outcome = run_simulation(Plan(load_scenario("ask-first"), 3, ticks=20, quiet=8))
    assert outcome.violations == ()
    assert {"asked", "vote", "usurp"} <= {one.fault for one in outcome.strikes}
    assert "denied" in {word for seen in outcome.answers.values() for word in seen}
