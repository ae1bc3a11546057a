"""Randomized voting tests with any delivery order, partial views and equivocating voters.

Ballots carry a dummy signature unless signatures are under test, since a `SignedBallot` is assumed
to be verified.
"""

from __future__ import annotations

import random
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from soma_protocol import canonical
from soma_protocol.errors import RuleError
from soma_protocol.messages import Certificate
from soma_protocol.records import field_names
from soma_protocol.signing import Signer
from soma_protocol.voting import (
    Choice,
    Electorate,
    SignedBallot,
    Slot,
    build_certificate,
    cast_vote,
    encode_ballot,
    find_double_votes,
    find_effective_decision,
    get_choice,
    resolve_decisions,
    tally_ballots,
    verify_ballot,
    verify_certificate,
    verify_vote,
)
from tests.support.samples import NETWORK
from tests.support.strategies import scaled_examples

ORDERS = scaled_examples(10_000)
READINGS = scaled_examples(1_000)
DIGEST = "d" * 64
SIG = canonical.encode_base64(b"s" * 64)
CHOICES = [Choice(str(n) * 64, f"value {n}") for n in range(3)]
SLOTS = [Slot("pace", 3, DIGEST, version) for version in (1, 2)]


def make_electorate(count: int) -> Electorate:
    names = tuple(f"p{n:02}" for n in range(count))
    keys = tuple((f"key {name}",) for name in names)
    by_key = {f"key {name}": name for name in names}
    return Electorate(3, DIGEST, names, keys, by_key)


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
    certified_runs = 0
    for _ in range(100):
        count = rng.randrange(1, 12)
        electorate = make_electorate(count)
        ballots = make_random_ballots(rng, count, rng.randrange(count + 1))
        expected = [
            (
                tally_ballots(electorate, slot, ballots),
                build_certificate(electorate, slot, ballots),
                find_double_votes(electorate, slot, ballots),
            )
            for slot in SLOTS
        ]
        disqualified_runs += any(tally.disqualified for tally, _, _ in expected)
        certified_runs += any(certificate is not None for _, certificate, _ in expected)
        for _ in range(ORDERS // 100):
            order = ballots + rng.choices(ballots, k=5) if ballots else []
            rng.shuffle(order)
            held: set[SignedBallot] = set()
            for ballot in order:
                held.add(ballot)
            actual = [
                (
                    tally_ballots(electorate, slot, held),
                    build_certificate(electorate, slot, held),
                    find_double_votes(electorate, slot, order),
                )
                for slot in SLOTS
            ]
            assert actual == expected
    assert disqualified_runs > 30
    assert certified_runs > 5


@pytest.mark.integration
def test_compromising_more_keys_never_adds_yes_votes() -> None:
    """VOTE-19: a further compromise never undoes the effect of an earlier one."""
    rng = random.Random(13)
    undone = 0
    for _ in range(2_000):
        count = rng.randrange(1, 10)
        electorate = make_electorate(count)
        ballots = make_random_ballots(rng, count, rng.randrange(count // 3 + 1))
        ballots += [
            make_ballot(voters, CHOICES[0]) for voters in range(count) if rng.random() < 0.7
        ]
        keys = list(electorate.name_by_key)
        lost = set(rng.sample(keys, rng.randrange(count)))
        more_lost = lost | {rng.choice(keys)}
        before, after = (
            tally_ballots(electorate, SLOTS[0], ballots, compromised)
            for compromised in (lost, more_lost)
        )
        assert before.disqualified == after.disqualified
        assert all(voters <= before.yes[choice] for choice, voters in after.yes.items())
        certificates = [
            build_certificate(electorate, SLOTS[0], ballots, compromised)
            for compromised in (lost, more_lost)
        ]
        assert certificates[0] is not None or certificates[1] is None
        undone += certificates[0] is not None and certificates[1] is None
    assert undone > 50


@pytest.mark.integration
def test_peers_reach_the_same_vote_result_whatever_order_ballots_arrive_in() -> None:
    """VOTE-10: it does not matter when a reader certifies, or learns of a double vote or denial."""
    rng = random.Random(11)
    agreed = 0
    for _ in range(READINGS):
        count = rng.randrange(1, 10)
        electorate = make_electorate(count)
        cheaters = rng.randrange(0, count // 3 + 1)
        ballots = make_random_ballots(rng, count, cheaters) + [
            make_ballot(voter, CHOICES[0]) for voter in range(count) if rng.random() < 0.5
        ]
        denied = {c.proposal for c in CHOICES if rng.random() < 0.2}
        published: set[tuple[Slot, Choice]] = set()
        for _reader in range(5):
            rng.shuffle(ballots)
            held: list[SignedBallot] = []
            for ballot in ballots:
                held.append(ballot)
                certificate = build_certificate(electorate, ballot.slot, held)
                if certificate is not None:
                    published.add((ballot.slot, get_choice(certificate)))
        outcomes = set()
        for _reader in range(5):
            heard = [decision for decision in published for _ in range(rng.randrange(1, 3))]
            rng.shuffle(heard)
            outcomes.add(find_effective_decision(resolve_decisions(heard, denied), "pace", 3))
        assert len(outcomes) == 1
        agreed += outcomes != {None}
    assert agreed > READINGS // 10


def get_certified_choices(electorate: Electorate, view: list[SignedBallot]) -> set[Choice]:
    certificate = build_certificate(electorate, SLOTS[0], view)
    return set() if certificate is None else {get_choice(certificate)}


def run_equivocation_attack(rng: random.Random, count: int, cheaters: int) -> set[Choice]:
    """Return the choices certified by readers with partial views and conflicting ballots."""
    electorate = make_electorate(count)
    honest = [make_ballot(voter, rng.choice(CHOICES[:2])) for voter in range(cheaters, count)]
    choices: set[Choice] = set()
    for _reader in range(6):
        shown_choice = rng.choice(CHOICES)
        view = [b for b in honest if rng.random() < rng.choice((0.5, 0.9, 1.0))]
        view += [make_ballot(voter, shown_choice) for voter in range(cheaters)]
        if rng.random() < 0.3:
            view += [
                make_ballot(voter, rng.choice(CHOICES), rng.random() < 0.5)
                for voter in range(cheaters)
            ]
        rng.shuffle(view)
        for size in range(len(view) + 1):
            choices |= get_certified_choices(electorate, view[:size])
    return choices


@pytest.mark.integration
def test_vote_cannot_have_two_certified_results_if_under_a_third_of_voters_cheat() -> None:
    """VOTE-10, VOTE-16."""
    rng = random.Random(13)
    outcomes = [0, 0, 0]
    for _ in range(ORDERS):
        count = rng.randrange(1, 14)
        cheaters = (count - 1) // 3
        assert 3 * cheaters < count
        outcomes[min(len(run_equivocation_attack(rng, count, cheaters)), 2)] += 1
    assert outcomes[2] == 0
    assert outcomes[1] > ORDERS // 10


@pytest.mark.integration
def test_vote_can_have_two_certified_results_if_a_third_of_voters_cheat() -> None:
    """VOTE-16: the bound is tight, which also shows that the simulated attack works."""
    rng = random.Random(17)
    pairs = 0
    for count in (3, 6, 9, 12):
        for _ in range(200):
            pairs += len(run_equivocation_attack(rng, count, count // 3)) > 1
    assert pairs > 50


def test_conflicting_vote_certificates_have_at_least_a_third_of_voters_in_common() -> None:
    """VOTE-16: two certificates therefore identify the double voters."""
    for count in range(1, 60):
        electorate = make_electorate(count)
        needed = electorate.quorum
        first = build_certificate(
            electorate, SLOTS[0], [make_ballot(voter, CHOICES[0]) for voter in range(needed)]
        )
        rest = range(count - needed, count)
        second = build_certificate(
            electorate, SLOTS[0], [make_ballot(voter, CHOICES[1]) for voter in rest]
        )
        assert first is not None
        assert second is not None
        both = set(range(needed)) & set(rest)
        assert 3 * len(both) >= count


SIGNERS = [Signer(bytes((n,)) * 32) for n in range(1, 6)]


def make_electorate_with_real_keys() -> Electorate:
    names = tuple(f"p{n}" for n in range(5))
    keys = tuple((signer.key,) for signer in SIGNERS)
    by_key = {signer.key: name for signer, name in zip(SIGNERS, names, strict=True)}
    return Electorate(3, DIGEST, names, keys, by_key)


SIGNED_BALLOTS = [
    verify_vote(cast_vote(SLOTS[0], CHOICES[0], True, NETWORK, signer), NETWORK)
    for signer in SIGNERS
]
BALLOT = encode_ballot(SIGNED_BALLOTS[0], NETWORK)
CERTIFICATE = build_certificate(make_electorate_with_real_keys(), SLOTS[0], SIGNED_BALLOTS)


@given(at=st.integers(0, len(BALLOT) - 1), byte=st.integers(0, 255))
def test_modified_ballot_is_rejected(at: int, byte: int) -> None:
    """VOTE-1 to VOTE-3."""
    mutated = BALLOT[:at] + bytes((byte,)) + BALLOT[at + 1 :]
    if mutated == BALLOT:
        return
    try:
        verified = verify_ballot(mutated, NETWORK)
    except RuleError:
        return
    raise AssertionError(f"accepted: {verified}")


@given(data=st.data())
def test_modified_vote_certificate_is_rejected(data: st.DataObject) -> None:
    """VOTE-5 to VOTE-8."""
    assert CERTIFICATE is not None
    fields = {name: getattr(CERTIFICATE, name) for name in field_names(Certificate)}
    name = data.draw(st.sampled_from(sorted(fields)))
    if isinstance(fields[name], int):
        fields[name] = data.draw(st.integers(0, 9))
    else:
        at = data.draw(st.integers(0, len(fields[name]) - 1))
        char = data.draw(st.sampled_from("0aA_-zZ9"))
        fields[name] = fields[name][:at] + char + fields[name][at + 1 :]
    mutated = Certificate(**fields)
    if mutated == CERTIFICATE:
        return
    try:
        verify_certificate(mutated, NETWORK, make_electorate_with_real_keys())
    except RuleError:
        return
    raise AssertionError(f"accepted: {mutated}")
