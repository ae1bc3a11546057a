"""Knowledge crosses between simulated clusters whatever becomes of those who carry it."""

from __future__ import annotations

from collections import Counter

import pytest

from peer.simulation.plan import Plan
from peer.simulation.run import run_simulation
from peer.simulation.scenario import load_scenario

STORY = load_scenario("three-clusters")


def test_all_is_known_everywhere_though_one_who_carries_is_gone_and_another_lies() -> None:
    outcome = run_simulation(Plan(STORY, 1, peers=2, ticks=7, quiet=11))
    assert outcome.violations == ()
    assert {("lost-machine", "eu-1@lab"), ("false-relay", "plant-1@eu")} <= {
        (strike.fault, strike.who) for strike in outcome.strikes
    }
    assert Counter(name.partition("@")[2] for name in outcome.names) == {
        "lab": 4,
        "eu": 6,
        "plant": 4,
    }
    assert {len(seen) for one in outcome.rounds for seen in one.health.values()} == {14}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 7))
def test_every_promise_is_kept_in_three_clusters(seed: int) -> None:
    assert run_simulation(Plan(STORY, seed)).violations == ()


@pytest.mark.slow
def test_several_clusters_play_the_same_again() -> None:
    plan = Plan(STORY, 3, peers=2, ticks=6, quiet=2)
    assert run_simulation(plan) == run_simulation(plan)


@pytest.mark.slow
def test_mail_crosses_two_levels_though_bridges_die_withhold_and_double() -> None:
    outcome = run_simulation(Plan(load_scenario("mail-abroad"), 1))
    assert outcome.violations == ()
    struck = {strike.fault for strike in outcome.strikes}
    assert struck >= {"lost-machine", "withheld-mail", "doubled-mail"}
