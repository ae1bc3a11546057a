"""Randomized voting tests with any delivery order and equivocating voters.

Ballots carry a dummy signature, since a `SignedBallot` is assumed to be verified.
"""

from __future__ import annotations

import random
from itertools import product

import pytest

from peer.extensions.collective.wire.voting import (
    Choice,
    Electorate,
    SignedBallot,
    Slot,
    tally_ballots,
)
from soma_protocol import canonical
from tests.support.strategies import scaled_examples

ORDERS = scaled_examples(10_000)
DIGEST = "d" * 64
SIG = canonical.encode_base64(b"s" * 64)
CHOICES = [Choice(str(n) * 64, f"value {n}") for n in range(3)]
SLOTS = [Slot("pace", 3, DIGEST, version) for version in (1, 2)]


def make_electorate(count: int) -> Electorate:
    names = tuple(f"p{n:02}" for n in range(count))
    by_key = {f"key {name}": name for name in names}
    return Electorate(3, DIGEST, names, by_key)


def make_ballot(
    voter: int, choice: Choice, yes: bool = True, slot: Slot = SLOTS[0]
) -> SignedBallot:
    return SignedBallot(slot, choice, yes, f"key p{voter:02}", SIG)


def make_random_ballots(rng: random.Random, count: int, cheaters: int) -> list[SignedBallot]:
    """Return honest ballots (one choice per slot), and arbitrary ones for the first `cheaters`."""
    ballots = []
    for slot, voter in product(SLOTS, range(count + 1)):  # The last voter is not a member.
        if voter < cheaters:
            ballots += [
                make_ballot(voter, rng.choice(CHOICES), rng.random() < 0.7, slot)
                for _ in range(rng.randrange(4))
            ]
        elif rng.random() < 0.9:
            chosen = rng.choice(CHOICES)
            ballots.append(make_ballot(voter, chosen, True, slot))
            ballots += [make_ballot(voter, c, False, slot) for c in CHOICES if c != chosen]
    return ballots


@pytest.mark.integration
def test_vote_tally_is_independent_of_delivery_order() -> None:
    """VOTE-10: the full check tries 10,000 orders, including duplicate ballots."""
    rng = random.Random(7)
    disqualified_runs = 0
    for _ in range(100):
        count = rng.randrange(1, 12)
        electorate = make_electorate(count)
        ballots = make_random_ballots(rng, count, rng.randrange(count + 1))
        expected = [tally_ballots(electorate, slot, ballots) for slot in SLOTS]
        disqualified_runs += any(tally.disqualified for tally in expected)
        for _ in range(ORDERS // 100):
            order = ballots + rng.choices(ballots, k=5) if ballots else []
            rng.shuffle(order)
            assert [tally_ballots(electorate, slot, order) for slot in SLOTS] == expected
    assert disqualified_runs > 30
