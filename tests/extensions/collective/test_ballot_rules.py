"""Signing, verifying and counting ballots."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Any

import pytest

from peer.extensions.collective.wire.voting import (
    TYPE,
    Ballot,
    Choice,
    Electorate,
    SignedBallot,
    Slot,
    Vote,
    ballots_conflict,
    build_electorate,
    cast_vote,
    compute_quorum,
    find_effective_decision,
    get_choice,
    get_slot,
    next_version,
    resolve_decisions,
    tally_ballots,
    verify_vote,
)
from soma_protocol import canonical, wire
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import Member, MemberKey, Roster
from soma_protocol.signing import Signer, sign_envelope
from tests.support.samples import AT, CLUSTER, HASH, NETWORK, OTHER_NETWORK

DIGEST = "d" * 64
SLOW = Choice("1" * 64, "slow")
FAST = Choice("2" * 64, "fast")


@lru_cache(maxsize=2_000)
def get_signer(number: int) -> Signer:
    return Signer(number.to_bytes(32, "big"))


def make_roster(members: Sequence[Member]) -> Roster:
    return Roster(network=NETWORK, cluster=CLUSTER, version=3, at=AT, members=tuple(members))


def make_electorate(count: int) -> Electorate:
    """Build voters `p000`, `p001` and so on, where voter n has the key `get_signer(n + 1)`."""
    named = [(f"p{n:03}", get_signer(n + 1).key) for n in range(count)]
    return build_electorate(
        make_roster([Member(name=name, keys=(MemberKey(key=key),)) for name, key in named]), DIGEST
    )


SLOT = Slot("pace", 3, DIGEST, 1)


def make_ballot(
    number: int, choice: Choice = SLOW, yes: bool = True, slot: Slot = SLOT
) -> SignedBallot:
    return verify_vote(cast_vote(slot, choice, yes, NETWORK, get_signer(number + 1)), NETWORK)


def make_ballots(
    numbers: Iterable[int], choice: Choice = SLOW, yes: bool = True
) -> list[SignedBallot]:
    return [make_ballot(number, choice, yes) for number in numbers]


class TestBallots:
    def test_ballot_is_a_standalone_signed_document(self) -> None:
        """VOTE-1, VOTE-3: it has no timestamp, and only the signature identifies the voter."""
        body = wire.dump(Ballot(network=NETWORK, **SLOT._asdict(), **SLOW._asdict(), yes=True))
        assert set(body) == {
            *("type", "network", "key", "roster", "roster_hash", "version"),
            *("proposal", "value", "yes"),
        }
        envelope = canonical.decode(sign_envelope(TYPE, body, [get_signer(1)]))
        assert envelope["signatures"] == [{"key": get_signer(1).key, "sig": make_ballot(0).sig}]

    def test_identical_votes_give_identical_ballots(self) -> None:
        """VOTE-12."""
        assert make_ballot(0) == make_ballot(0)

    def test_ballot_of_another_network_is_rejected(self) -> None:
        """VOTE-2."""
        foreign = cast_vote(SLOT, SLOW, True, OTHER_NETWORK, get_signer(1))
        with pytest.raises(RuleError, match="VOTE-3"):
            verify_vote(foreign, NETWORK)

    @pytest.mark.parametrize(
        "change",
        [
            {"key": "other"},
            {"roster": 4},
            {"roster_hash": HASH},
            {"version": 2},
            {"proposal": "2" * 64},
            {"value": "slow "},
            {"yes": False},
            {"voter": get_signer(2).key},
            {"sig": "A" * 86},
        ],
    )
    def test_changing_any_ballot_field_invalidates_signature(self, change: dict[str, Any]) -> None:
        """VOTE-3."""
        vote = replace(cast_vote(SLOT, SLOW, True, NETWORK, get_signer(1)), **change)
        with pytest.raises(RuleError, match="VOTE-3"):
            verify_vote(vote, NETWORK)

    def test_vote_is_unchanged_after_being_encoded_in_a_message_and_parsed(self) -> None:
        """ITEM-4, VOTE-3."""
        vote = cast_vote(SLOT, SLOW, True, NETWORK, get_signer(1))
        assert wire.validate(Vote, canonical.encode(wire.dump(vote)), "ITEM-4") == vote
        assert (get_slot(vote), get_choice(vote)) == (SLOT, SLOW)
        with pytest.raises(RuleError, match="yes"):
            wire.validate(Vote, canonical.encode(wire.dump(vote) | {"yes": "yes"}), "ITEM-4")


class TestCounting:
    def test_eligible_voters_are_the_active_members_except_the_stewards_own_peers(self) -> None:
        """REGION-1."""
        electorate = build_electorate(
            make_roster(
                [
                    Member(name="a", keys=(MemberKey(key=get_signer(1).key),)),
                    Member(name="b", keys=(MemberKey(key=get_signer(2).key, state="retired"),)),
                    Member(name="c", keys=(MemberKey(key=get_signer(3).key, state="compromised"),)),
                    Member(
                        name="d",
                        keys=(MemberKey(key=get_signer(4).key), MemberKey(key=get_signer(5).key)),
                    ),
                    Member(
                        name="kay", keys=(MemberKey(key=get_signer(6).key),), roles=("steward",)
                    ),
                ]
            ),
            DIGEST,
        )
        assert electorate.names == ("a", "d")
        tally = tally_ballots(electorate, SLOT, make_ballots(range(6)))
        assert tally.yes == {SLOW: frozenset({"a", "d"})}
        assert tally.disqualified == frozenset()
        both = [make_ballot(3), make_ballot(4, FAST)]  # Two keys of one member are one voter.
        assert tally_ballots(electorate, SLOT, both).disqualified == frozenset({"d"})

    @pytest.mark.parametrize(
        ("count", "needed"),
        [(0, 1), (1, 1), (2, 2), (3, 2), (4, 3), (5, 4), (6, 4), (7, 5), (999, 666), (1000, 667)],
    )
    def test_quorum_is_two_thirds_rounded_up(self, count: int, needed: int) -> None:
        """REGION-1: any two quorums therefore share at least a third of the voters."""
        assert compute_quorum(count) == needed
        if count:
            assert 3 * (2 * needed - count) >= count

    def test_ballots_from_non_members_or_for_another_vote_are_not_counted(self) -> None:
        """REGION-1."""
        electorate = make_electorate(5)
        for slot in (
            SLOT._replace(key="other"),
            SLOT._replace(version=2),
            SLOT._replace(roster=2),
            SLOT._replace(roster_hash=HASH),
        ):
            assert tally_ballots(electorate, SLOT, [make_ballot(0, slot=slot)]).yes == {}
            assert tally_ballots(electorate, slot, [make_ballot(0)]).yes == {}
        assert tally_ballots(electorate, SLOT, [make_ballot(5)]).yes == {}
        elsewhere = SLOT._replace(roster_hash=HASH)
        assert tally_ballots(electorate, elsewhere, [make_ballot(0, slot=elsewhere)]).yes == {}

    def test_conflicting_ballots_disqualify_voter(self) -> None:
        """VOTE-10, VOTE-15: two YES votes conflict, as do YES and NO on one choice."""
        yes = make_ballot(0)
        no = make_ballot(0, yes=False)
        other = make_ballot(0, FAST)
        other_no = make_ballot(0, FAST, yes=False)
        assert ballots_conflict(yes, no)
        assert ballots_conflict(yes, other)
        assert not ballots_conflict(yes, yes)
        assert not ballots_conflict(yes, other_no)
        assert not ballots_conflict(no, other_no)
        assert not ballots_conflict(no, other)
        assert not ballots_conflict(yes, make_ballot(0, FAST, slot=SLOT._replace(version=2)))
        electorate = make_electorate(5)
        for pair in ((yes, no), (yes, other)):
            tally = tally_ballots(electorate, SLOT, [*pair, make_ballot(1)])
            assert tally.disqualified == frozenset({"p000"})
            assert tally.yes == {SLOW: frozenset({"p001"})}
            assert tally.no == {}
        tally = tally_ballots(electorate, SLOT, [yes, other_no])
        assert tally.yes == {SLOW: frozenset({"p000"})}
        assert tally.no == {FAST: frozenset({"p000"})}


class TestDecisions:
    def test_newest_valid_vote_result_for_a_setting_takes_effect(self) -> None:
        """VOTE-11, VOTE-14, VOTE-16: decisions under the current roster take precedence."""
        second = SLOT._replace(version=2)
        passed = [(SLOT, SLOW), (second, FAST)]
        assert find_effective_decision(resolve_decisions(passed, ()), "pace", 3) == (
            second,
            FAST,
        )
        assert find_effective_decision(resolve_decisions(passed, {FAST.proposal}), "pace", 3) == (
            SLOT,
            SLOW,
        )
        assert (
            find_effective_decision(
                resolve_decisions(passed, {FAST.proposal, SLOW.proposal}), "pace", 3
            )
            is None
        )
        assert find_effective_decision(resolve_decisions(passed, ()), "other", 3) is None
        rival = [*passed, (second, Choice(HASH, "up"))]
        assert find_effective_decision(resolve_decisions(rival, ()), "pace", 3) == (SLOT, SLOW)
        later = SLOT._replace(roster=4)
        newer = [*passed, (later, SLOW)]
        assert find_effective_decision(resolve_decisions(newer, ()), "pace", 4) == (later, SLOW)
        assert find_effective_decision(resolve_decisions(newer, ()), "pace", 3) == (second, FAST)
        assert find_effective_decision(resolve_decisions(newer, ()), "pace", 5) == (later, SLOW)

    def test_next_voting_round_number_skips_decided_and_closed_rounds(self) -> None:
        """VOTE-11, VOTE-14."""
        electorate = make_electorate(5)
        second = SLOT._replace(version=2)
        assert electorate.make_slot("pace", 2) == second
        assert next_version(electorate, "pace", [], ()) == 1
        assert next_version(electorate, "pace", [SLOT, second], ()) == 3
        assert next_version(electorate, "pace", [second], {3, 4, 9}) == 5
        assert next_version(electorate, "other", [second], ()) == 1
        assert next_version(electorate, "pace", [second._replace(roster=2)], ()) == 1


def test_vote_can_be_rebuilt_from_its_fields() -> None:
    """VOTE-1."""
    vote = cast_vote(SLOT, SLOW, True, NETWORK, get_signer(1))
    assert isinstance(vote, Vote)
    assert vote == cast_vote(get_slot(vote), get_choice(vote), True, NETWORK, get_signer(1))
