"""What `peer simulate levels` reckons with is what peers do that `run` plays.

Compared are the times from when a claim is published until a reader knows it, by the test of
Kolmogorov and Smirnov at a level of 1 %: that often it would turn down a rule that is right.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from itertools import cycle, islice
from math import inf, sqrt
from typing import Any

import pytest

from peer.simulation import checkers, scale_model
from peer.simulation.parsing import list_page_item_ids, parse_document, parse_page_path
from peer.simulation.plan import Plan
from peer.simulation.rng import SeededRng
from peer.simulation.run import run_simulation
from peer.simulation.scenario import Scenario, load_scenario, parse_scenario

CRITICAL = 1.628  # ÷ √n: the level of 1 %
FIRST = 1  # the round of the first claims: in the one before it peers hear of each other
SEEN = 2  # how many ticks after a claim are looked at: more than 19 in 20 know it by then


class Witness:
    """Looks on as checkers do, and lets peers miss as many ticks as the model says."""

    def __init__(self, world: Any) -> None:
        self.world = world
        self.published: dict[str, int] = {}
        self.author: dict[str, str] = {}
        self.known = defaultdict[str, dict[str, int]](dict)

    def __getattr__(self, name: str) -> Any:
        return lambda *_: None

    def wrote(self, instance: Any, path: str, data: bytes) -> None:
        place = parse_page_path(path)
        page = parse_document(data)
        if place is not None and place.location == "feed" and page is not None:
            for id_ in list_page_item_ids(page.body):
                self.published.setdefault(id_, self.world.now_ms)
                self.author[id_] = instance.name

    def processed(self, instance: Any, item_id: str) -> None:
        self.known[item_id][instance.name] = self.world.now_ms

    def round_ended(self) -> None:
        for name, instance in self.world.instances.items():
            chance = SeededRng(self.world.seed, "misses", name, self.world.round)
            instance.on = self.world.round < FIRST or not chance.roll_permille(
                int(1000 * scale_model.MISSED_TICK_RATE)
            )


def ticks_until_known(scenario: Scenario, seed: int, authors: int, rounds: int) -> list[float]:
    """How long claims took to readers; infinite where none was seen to know it.

    So many authors publish a claim in each of so many rounds. Of all pairs of a claim and a reader
    few are taken, with each claim and each reader as seldom as can be, so that times are
    independent of each other.
    """
    plan = Plan(scenario, seed, ticks=FIRST + rounds + SEEN, quiet=0)
    names = plan.list_peer_names()
    slots = {f"{name}:{FIRST + n}" for name in names[:authors] for n in range(rounds)}
    witnesses = list[Witness]()

    def watched(world: Any) -> list[Witness]:
        witnesses.append(Witness(world))
        return witnesses

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(checkers, "make", watched)
        run_simulation(replace(plan, messages=frozenset(slots)))
    seen = witnesses[0]
    turns = max(len(seen.published), len(names))
    pairs = islice(zip(cycle(sorted(seen.published.items())), cycle(names), strict=False), turns)
    return [
        (seen.known[id_].get(reader, inf) - published) / scenario.every_ms
        for (id_, published), reader in pairs
        if reader != seen.author[id_]
    ]


def distance(times: Sequence[float], curve: Sequence[float]) -> float:
    """How far what was measured and what is expected lie apart at most, up to the last tick seen.

    That times beyond it are not told apart makes the test milder, never stricter.
    """
    found = sorted(time for time in times if time < SEEN)
    expected = [curve[round(time * scale_model.STEPS_PER_TICK)] for time in found]
    return max(
        max(abs(share - n / len(times)), abs(share - (n + 1) / len(times)))
        for n, share in enumerate(expected)
    )


def check(scenario: Scenario, seed: int, authors: int, rounds: int, bridges: int = 1) -> None:
    """Whether peers of this scenario come to know claims as the model says, at the level above."""
    times = ticks_until_known(scenario, seed, authors, rounds)
    found = distance(times, scale_model.compute_coverage_curve(scenario.peers[0], bridges))
    assert found < CRITICAL / sqrt(len(times)), f"{found:.3f} apart, {len(times)} times"


def cluster(peers: int) -> Scenario:
    return parse_scenario(
        f'about = "x"\npeers = {peers}\nticks = 1\n[traffic]\ninsight = 100\n', "x"
    )


@pytest.mark.slow
def test_a_claim_spreads_among_real_peers_as_is_reckoned() -> None:
    check(cluster(20), 1, authors=20, rounds=3)


@pytest.mark.slow  # a round costs the square of the peers: 40 busy minutes did not do for 1,000
@pytest.mark.parametrize(("peers", "rounds"), [(50, 4), (200, 1)])
def test_and_among_many(peers: int, rounds: int) -> None:
    check(cluster(peers), 2, authors=50, rounds=rounds)


@pytest.mark.parametrize("peers", [5, pytest.param(20, marks=pytest.mark.slow)])
def test_a_tick_reads_as_much_as_is_reckoned(peers: int) -> None:
    played = run_simulation(
        Plan(load_scenario("five-at-home"), 1, peers=peers, ticks=6, quiet=0, faults={})
    )
    last = played.rounds[-1]
    assert last.read_bytes / last.ticks == pytest.approx(
        scale_model.estimate_spread(peers, 3).peer_bytes, rel=0.15
    )
