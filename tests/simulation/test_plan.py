"""Tests for simulation plans, their command lines and their saved files."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest

from tests.simulation.simulator import scenario
from tests.simulation.simulator.faults import load_faults
from tests.simulation.simulator.plan import (
    OPT_IN_FAULTS,
    RATES_PERMILLE,
    Plan,
    Scenario,
)
from tests.simulation.simulator.results import Violation
from tests.simulation.tools import replay

DRAWN = load_faults().keys() - set(OPT_IN_FAULTS)


def make_scenario(name: str = "random-faults", faults: str = '"random"') -> Scenario:
    text = f'description = "x"\npeers = [3, 7]\nticks = 84\nquiet = 16\nfaults = {faults}'
    return scenario.parse_scenario(text, name)


@pytest.mark.integration
def test_each_fault_is_enabled_in_about_half_of_simulations_at_a_uniformly_chosen_rate() -> None:
    drawn = [Plan(make_scenario(), seed).get_fault_rates(load_faults()) for seed in range(400)]
    enabled = Counter(name for rates in drawn for name in rates)
    assert enabled.keys() == DRAWN
    assert all(140 <= enabled[name] <= 260 for name in DRAWN)
    rates = Counter(rate for seed_rates in drawn for rate in seed_rates.values())
    assert set(rates) == set(RATES_PERMILLE)
    assert max(rates.values()) < 1.3 * min(rates.values())
    assert list(drawn[0]) == sorted(drawn[0])


def test_adding_a_fault_type_does_not_change_other_drawn_rates() -> None:
    many = Plan(make_scenario(), 5).get_fault_rates(load_faults())
    fewer = dict([*load_faults().items()][::2])
    few = Plan(make_scenario(), 5).get_fault_rates(fewer)
    assert few == {name: rate for name, rate in many.items() if name in fewer}


def test_plan_uses_scenario_fault_rates_unless_overridden() -> None:
    custom = make_scenario("mine", '{ "torn" = 3, "kill" = 5 }')
    assert Plan(custom, 1).get_fault_rates(load_faults()) == {"kill": 5, "torn": 3}
    assert Plan(custom, 1, faults={}).get_fault_rates(load_faults()) == {}
    assert Plan(custom, 1, faults={"full": 9}).get_fault_rates(load_faults()) == {"full": 9}


@pytest.mark.costly
def test_peer_count_is_drawn_from_seed_unless_overridden() -> None:
    counts = Counter(len(Plan(make_scenario(), seed).list_peer_names()) for seed in range(300))
    assert set(counts) == {3, 4, 5, 6, 7}
    assert Plan(make_scenario(), 1, peers=2).list_peer_names() == ("core", "librarian")
    restricted = Plan(make_scenario(), 1, peers=5, names=("warden", "core", "nobody"))
    assert restricted.list_peer_names() == ("core", "warden")


def test_restricted_simulation_plan_allows_only_the_listed_faults_and_messages() -> None:
    unrestricted = Plan(make_scenario(), 1)
    restricted = Plan(make_scenario(), 1, only=frozenset({"a"}), messages=frozenset("b"))
    assert unrestricted.allows_fault("a")
    assert unrestricted.allows_messages("a")
    assert [
        restricted.allows_fault("a"),
        restricted.allows_fault("b"),
        restricted.allows_messages("a"),
        restricted.allows_messages("b"),
    ] == [
        True,
        False,
        False,
        True,
    ]


def test_command_to_replay_a_simulation_includes_every_overridden_option() -> None:
    assert (
        Plan(make_scenario(), 42).format_command()
        == "python -m tests.simulation run random-faults --seed 42"
    )
    custom = Plan(make_scenario("my office.toml"), 7, 3, 20, faults={"full": 9, "torn": 10})
    assert custom.format_command() == (
        "python -m tests.simulation run 'my office.toml' --seed 7 --peers 3 --ticks 20"
        " --faults full=9,torn=10"
    )
    faultless = Plan(make_scenario("office"), 7, faults={}, only=frozenset())
    assert (
        faultless.format_command() == "python -m tests.simulation run office --seed 7 --faults none"
    )


def test_saved_simulation_plan_loads_back_unchanged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    at = ({"round": 1, "fault": "kill"},)
    office = replace(make_scenario("/home/kim/My Office.toml"), names=("ann",), at=at)
    original = Plan(
        office, 9, 3, 40, 2, {"full": 9}, frozenset({"ann:1:kill"}), frozenset(), ("ann",)
    )
    violations = [Violation("lost", 7, 3, "core", "a message is gone")]
    path = replay.save_plan(original, violations, "trace", suffix="-small")
    assert path == "failing-seeds/my-office-9-small.json"
    assert "a message is gone" in Path(path).read_text()
    assert replay.load_plan(path) == original
    assert replay.load_plan(replay.save_plan(Plan(make_scenario(), 0), [])) == Plan(
        make_scenario(), 0
    )
