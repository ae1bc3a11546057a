"""Peers do each other's tasks under every fault: none lost, one at a time, each counts once.

What must hold stands in `peer.simulation.checkers.tasks`. `make sim` plays 100, the check 10.
"""

from __future__ import annotations

import os
from collections import Counter
from dataclasses import replace

import pytest

from peer.cli.commands.simulate import format_outcome
from peer.simulation.plan import Plan
from peer.simulation.run import run_simulation
from peer.simulation.scenario import load_scenario

SCENARIO = "squad"
BATCH = 10


def test_each_task_of_a_squad_is_done_once_whatever_happens() -> None:
    """TEAM-40, TEAM-41, TEAM-42, TEAM-43, TEAM-44."""
    outcome = run_simulation(Plan(load_scenario(SCENARIO), 1, ticks=12))
    assert not outcome.violations
    assert outcome.strikes
    assert outcome.totals["agents_rounds"] > 10
    assert "two were at" in "".join(format_outcome(outcome, ""))


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, int(os.environ.get("SEEDS", BATCH)), BATCH))
def test_each_task_is_done_once_in_any_weather(first: int) -> None:
    """TEAM-40, TEAM-41, TEAM-42, TEAM-43, TEAM-44: and two were seldom at one of them."""
    like = load_scenario(SCENARIO)
    weather = load_scenario("any-weather")
    scenario = replace(like, peers=weather.peers, faults=weather.faults, drive=weather.drive)
    # Hostile members stay so in the quiet phase: each attempt with one of them takes a lease.
    outcomes = [
        run_simulation(Plan(scenario, seed, quiet=36)) for seed in range(first, first + BATCH)
    ]
    assert not [one.violations for one in outcomes if one.violations]
    count = sum((Counter(one.totals) for one in outcomes), Counter[str]())
    assert count["agents_rounds_double"] * 20 < count["agents_rounds"]
    assert count["tasks_stopped"] > 0
    assert count["agents_at_limit"] > 0
