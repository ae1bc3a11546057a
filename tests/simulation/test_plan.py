"""Plans: all that decides a run, and the words and files that say it again."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest

from peer.simulation import faults, plan, scenario
from peer.simulation.plan import OPT_IN_FAULTS, RATES_PERMILLE, Plan
from peer.simulation.results import Violation
from tests.simulation import replay

DRAWN = faults.load_faults().keys() - set(OPT_IN_FAULTS)


def story(name: str = "any-weather", faults: str = '"drawn"') -> scenario.Scenario:
    text = f'about = "x"\npeers = [3, 7]\nticks = 84\nquiet = 16\nfaults = {faults}'
    return scenario.parse_scenario(text, name)


def test_half_of_the_faults_are_drawn_at_rates_of_every_size() -> None:
    drawn = [Plan(story(), seed).get_fault_rates() for seed in range(400)]
    on = Counter(name for rates in drawn for name in rates)
    assert on.keys() == DRAWN
    assert all(140 <= on[name] <= 260 for name in DRAWN)
    rates = Counter(rate for one in drawn for rate in one.values())
    assert set(rates) == set(RATES_PERMILLE)
    assert max(rates.values()) < 1.3 * min(rates.values())
    assert list(drawn[0]) == sorted(drawn[0])


def test_a_new_fault_changes_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    many = Plan(story(), 5).get_fault_rates()
    fewer = dict([*faults.load_faults().items()][::2])
    monkeypatch.setattr(plan, "known", lambda: fewer)
    few = Plan(story(), 5).get_fault_rates()
    assert few == {name: rate for name, rate in many.items() if name in fewer}


def test_rates_are_those_of_the_scenario_unless_somebody_says_otherwise() -> None:
    given = story("mine", '{ "torn" = 3, "kill" = 5 }')
    assert Plan(given, 1).get_fault_rates() == {"kill": 5, "torn": 3}
    assert Plan(given, 1, faults={}).get_fault_rates() == {}
    assert Plan(given, 1, faults={"full": 9}).get_fault_rates() == {"full": 9}


def test_the_number_of_peers_is_drawn_from_the_seed_unless_it_is_said() -> None:
    counts = Counter(len(Plan(story(), seed).list_peer_names()) for seed in range(300))
    assert set(counts) == {3, 4, 5, 6, 7}
    assert Plan(story(), 1, peers=2).list_peer_names() == ("core", "librarian")
    some = Plan(story(), 1, peers=5, names=("warden", "core", "nobody"))
    assert some.list_peer_names() == ("core", "warden")


def test_what_is_left_out_does_not_happen() -> None:
    whole = Plan(story(), 1)
    part = Plan(story(), 1, only=frozenset({"a"}), messages=frozenset("b"))
    assert whole.allows_fault("a")
    assert whole.allows_messages("a")
    assert [
        part.allows_fault("a"),
        part.allows_fault("b"),
        part.allows_messages("a"),
        part.allows_messages("b"),
    ] == [
        True,
        False,
        False,
        True,
    ]


def test_the_command_says_everything_that_differs_from_the_scenario() -> None:
    assert Plan(story(), 42).format_command() == "peer simulate any-weather --seed 42"
    given = Plan(story("my office.toml"), 7, 3, 20, faults={"full": 9, "torn": 10})
    assert given.format_command() == (
        "peer simulate 'my office.toml' --seed 7 --peers 3 --ticks 20 --faults full=9,torn=10"
    )
    none = Plan(story("office"), 7, faults={}, only=frozenset())
    assert none.format_command() == "peer simulate office --seed 7 --faults none"


def test_a_plan_is_kept_and_comes_back(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    at = ({"round": 1, "fault": "kill"},)
    office = replace(story("/home/kim/My Office.toml"), names=("ann",), at=at)
    some = Plan(office, 9, 3, 40, 2, {"full": 9}, frozenset({"ann:1:kill"}), frozenset(), ("ann",))
    found = [Violation("lost", 7, 3, "core", "a message is gone")]
    path = replay.save_plan(some, found, "trace", suffix="-small")
    assert path == "failing-seeds/my-office-9-small.json"
    assert "a message is gone" in Path(path).read_text()
    assert replay.load_plan(path) == some
    assert replay.load_plan(replay.save_plan(Plan(story(), 0), [])) == Plan(story(), 0)
